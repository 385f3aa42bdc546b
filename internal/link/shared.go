package link

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/holdfast-go/holdfast/internal/bound"
	"github.com/holdfast-go/holdfast/internal/clients"
	"github.com/holdfast-go/holdfast/internal/refusal"
	"github.com/holdfast-go/holdfast/internal/script"
	"github.com/holdfast-go/holdfast/store/group"
)

// Shared sends commands through a client that has several servers, or of which nothing is known.
// Each goes by itself, so that a server that hangs delays no commands for others, and on a goroutine
// of its own, because the client may ignore contexts. Its methods are those of [Sender].
type Shared struct {
	Client clients.Client
	Group  *group.Group
}

// Process sends a command, and returns its error.
func (s Shared) Process(ctx context.Context, cmd redis.Cmder) error {
	return s.ProcessAll(ctx, []redis.Cmder{cmd})
}

// ProcessAll sends commands in one round trip to each server, and returns the first error.
func (s Shared) ProcessAll(ctx context.Context, cmds []redis.Cmder) error {
	copies := make([]redis.Cmder, len(cmds))
	for i, cmd := range cmds {
		if copies[i] = cmd.Clone(); cmd.NoRetry() {
			copies[i] = script.Single{Cmd: copies[i].(*redis.Cmd)}
		}
	}
	s.Group.Add()
	_, err := bound.Call(ctx, func() (struct{}, error) {
		defer s.Group.Done()
		return struct{}{}, refusal.Contain(func() error { s.send(ctx, copies); return nil })
	})
	if err != nil {
		return fail(cmds, err)
	}
	for i, cmd := range cmds {
		copyReply(cmd, copies[i])
		copy(cmd.Args(), copies[i].Args()) // the caller sees what hooks have changed
	}
	return clients.Spread(nil, cmds...)
}

// send has a Cluster client look at the layout when a server fails or is silent. By itself it does
// so only after MOVED, which a dead primary never says.
func (s Shared) send(ctx context.Context, cmds []redis.Cmder) {
	if s.Client.Kind == clients.Cluster {
		defer time.AfterFunc(maxPatience/4, s.Client.Reload).Stop()
	}
	server, err := s.Client.Server(ctx, firstKey(cmds[0]))
	_ = clients.Send(ctx, s.Client, err == nil && clients.PoolIsFull(server), cmds...)
	if slices.ContainsFunc(cmds, func(cmd redis.Cmder) bool { return breaksConn(cmd.Err()) }) {
		s.Client.Reload()
	}
}

func firstKey(cmd redis.Cmder) string {
	at := 1
	if strings.HasPrefix(cmd.Name(), "eval") {
		at = 3
	}
	key, _ := cmd.Args()[at].(string)
	return key
}
