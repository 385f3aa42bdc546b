// Package rueidis makes a Locker on a client of github.com/redis/rueidis: for one server, Sentinel or a Cluster.
//
// The Locker borrows a few dedicated connections of the client, so that it always knows which server it talks to, and
// nothing is resent behind its back. A BlockingPoolSize must leave room for them: four for each Locker, and one for each
// call that waits for WithReplicas.
package rueidis

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	driver "github.com/redis/rueidis"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/store/redisconn"
)

// New returns a Locker on client. It sends nothing; the first acquisition does. The client stays the caller's, and must
// outlive the Locker. It must not have ReplicaOnly. The options are those of [holdfast.New], and so is all that the
// Locker can do, except for Diagnose.
func New(client driver.Client, opts ...holdfast.Option) (*holdfast.Locker, error) {
	if client == nil {
		return nil, fmt.Errorf("%w: nil client", holdfast.ErrInvalid)
	}
	return redisconn.New(adapt(client), opts...)
}

func adapt(client driver.Client) redisconn.Client {
	if client.Mode() == driver.ClientModeCluster {
		return cluster{adapter{client}}
	}
	return adapter{client}
}

// adapter is the client of one primary.
type adapter struct{ client driver.Client }

// cluster is the client of a Cluster.
type cluster struct{ adapter }

var (
	_ redisconn.Connector  = adapter{}
	_ redisconn.Subscriber = adapter{}
	_ redisconn.Cluster    = cluster{}
)

func (c cluster) Nodes() []string { return slices.Collect(maps.Keys(c.client.Nodes())) }

// Do does not promise SentOnce: with ConnLifetime the client resends commands, and does not tell.
func (a adapter) Do(ctx context.Context, cmd redisconn.Command) redisconn.Reply {
	first := len(cmd.Args)
	if len(cmd.Keys) > 0 {
		first = 1
		if strings.HasPrefix(cmd.Args[0], "eval") {
			first = 3
		}
	}
	built := a.client.B().Arbitrary(cmd.Args[:first]...).Keys(cmd.Keys...).Args(cmd.Args[first+len(cmd.Keys):]...).Build()
	return replyOf(cmd, a.client.Do(ctx, built))
}

func (a adapter) Connect(ctx context.Context, addr string) (redisconn.Conn, error) {
	switched := a.watchPrimary()
	dedicated, err := a.dedicate(addr)
	if err != nil {
		return nil, err
	}
	// A connection that could not be made shows only in the error of its commands.
	err = translate(dedicated.Do(ctx, dedicated.B().Ping().Build()).Error())
	if refusal, ok := errors.AsType[redisconn.ServerError](err); ok && !isLoginError(refusal) {
		err = nil // such as LOADING, or no permission for PING
	}
	if err != nil {
		dedicated.Close()
		if errors.Is(err, driver.ErrClosing) && a.client.Mode() != driver.ClientModeSentinel { // which also says so in a failover
			err = redisconn.ErrClosed
		}
		return nil, err
	}
	return &conn{dedicated: dedicated, switched: switched}, nil
}

// watchPrimary returns a function that reports whether a Sentinel client has changed its servers since this call.
// The client does not close dedicated connections when it does.
func (a adapter) watchPrimary() (switched func() bool) {
	if a.client.Mode() != driver.ClientModeSentinel {
		return func() bool { return false }
	}
	before := a.client.Nodes()
	return func() bool {
		return !maps.EqualFunc(before, a.client.Nodes(), func(_, _ driver.Client) bool { return true })
	}
}

// isLoginError reports whether a server has refused the connection, and not just one command.
func isLoginError(err redisconn.ServerError) bool {
	text := string(err)
	code, _, _ := strings.Cut(text, " ")
	return !strings.Contains(strings.ToLower(text), "'ping'") && !slices.Contains([]string{"LOADING", "BUSY", "MASTERDOWN", "MISCONF"}, code)
}

// dedicate takes a connection out of the client's pool. It may have to dial, which cannot be canceled.
func (a adapter) dedicate(addr string) (driver.DedicatedClient, error) {
	client := a.client
	if addr != "" {
		client = a.client.Nodes()[addr]
	}
	if client == nil {
		return nil, fmt.Errorf("rueidis: the client does not know %s", addr)
	}
	dedicated, _ := client.Dedicate() // its Close gives it back
	return dedicated, nil
}

func replyOf(cmd redisconn.Command, result driver.RedisResult) redisconn.Reply {
	value, err := result.ToAny()
	if text, ok := value.(string); ok && (cmd.Args[0] == "info" || cmd.Args[0] == "cluster") {
		value = strings.TrimPrefix(text, "txt:") // the format of a verbatim string
	}
	return redisconn.Reply{Value: value, Err: translate(err)}
}

// translate returns an error of the client as package redisconn wants it.
func translate(err error) error {
	if err == nil || driver.IsRedisNil(err) {
		return nil
	}
	if refusal, ok := errors.AsType[*driver.RedisError](err); ok {
		text := refusal.Error()
		if code, _, _ := strings.Cut(text, " "); code != strings.ToUpper(code) || slices.Contains(notCodes, code) {
			text = "ERR " + text // which the client has cut off
		}
		return redisconn.ServerError(text)
	}
	return err
}

// notCodes are words in capitals with which a server begins the text of an error whose code is ERR.
var notCodes = []string{"ACL", "AUTH", "DB", "SELECT"}
