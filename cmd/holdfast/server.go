package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/cmd/holdfast/internal/connect"
	"github.com/holdfast-go/holdfast/cmd/holdfast/internal/display"
)

// server is a target that can be queried.
type server struct {
	connect.Target
	client redis.UniversalClient
	locker *holdfast.Locker

	instance *server // This is the result of asInstance, and nil before its first call.
}

func (i *invocation) connect(t connect.Target) (*server, error) {
	return openServer(t, i.prefix, i.timeout)
}

func openServer(t connect.Target, prefix string, timeout time.Duration) (*server, error) {
	client := t.Open(timeout)
	locker, err := holdfast.New(client, holdfast.WithPrefix(prefix), withReaderLog())
	if err != nil {
		_ = client.Close() // nothing was sent
		return nil, err
	}
	return &server{Target: t, client: client, locker: locker}, nil
}

// place says where a command has looked.
func (s *server) place() string {
	return fmt.Sprintf("on %s, database %d", display.QuoteWord(s.Name), s.DB)
}

// partialView returns a warning if the server is one member of a Cluster: a scan of it misses the others' locks.
func (s *server) partialView(ctx context.Context) []string {
	if s.Kind != connect.SingleServer {
		return nil
	}
	hello := redis.NewMapStringInterfaceCmd(ctx, "hello") // needs no permission
	_ = s.client.Process(ctx, hello)                      // Redis 5 and proxies may not have it
	if hello.Val()["mode"] != "cluster" {
		return nil
	}
	return []string{"warning: " + s.Name + " is only one member of a Cluster; to see all locks use the scheme redis+cluster"}
}

func (s *server) close() {
	if s.instance != nil {
		_ = s.instance.locker.Close() // it holds nothing
	}
	_ = s.locker.Close() // it holds nothing
	_ = s.client.Close()
}

// eachServer does something for each server. All are tried; the error has the worst exit code.
func (i *invocation) eachServer(ctx context.Context, do func(context.Context, *server) error) error {
	return i.eachServerQuietly(ctx, func(ctx context.Context, s *server) error {
		i.heading(s.Name)
		return do(ctx, s)
	})
}

// eachServerQuietly is eachServer without headings.
func (i *invocation) eachServerQuietly(ctx context.Context, do func(context.Context, *server) error) error {
	worst := exitOK
	for _, t := range i.targets {
		err := i.withServer(ctx, t, do)
		if err == nil {
			continue
		}
		if len(i.targets) == 1 {
			return err
		}
		if text := i.errorText(err); text != "" {
			i.warnf("%s: %s", t.Name, text)
		}
		worst = max(worst, exitCode(err))
	}
	if worst != exitOK {
		return &exitError{code: worst}
	}
	return nil
}

func (i *invocation) withServer(ctx context.Context, t connect.Target, do func(context.Context, *server) error) error {
	s, err := i.connect(t)
	if err != nil {
		return err
	}
	defer s.close()
	return i.explain(ctx, do(ctx, s), t)
}

// explain adds the cause to the error of an unavailable server, if it can find one. go-redis reports a wrong scheme
// as a timeout or EOF, and a wrong name of a Sentinel's primary as "redis: nil".
func (i *invocation) explain(ctx context.Context, err error, targets ...connect.Target) error {
	if exitCode(err) != exitUnavailable || !errors.Is(err, holdfast.ErrUnavailable) {
		return err
	}
	var causes []string
	for _, t := range targets {
		cause := string(t.Cause(ctx, err, i.timeout, i.secrets))
		if cause != "" && !slices.Contains(causes, cause) {
			causes = append(causes, cause)
		}
	}
	if len(causes) == 0 {
		return err
	}
	text := fmt.Sprintf("%s (%s)", strings.Join(causes, "; "), i.errorText(err))
	return &exitError{code: exitUnavailable, err: display.Advice(text), advised: true}
}
