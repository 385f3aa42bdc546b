// Package clients knows what differs between the clients of go-redis.
package clients

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"sync"

	"github.com/redis/go-redis/v9"

	"github.com/holdfast-go/holdfast/internal/bound"
	"github.com/holdfast-go/holdfast/internal/plain"
	"github.com/holdfast-go/holdfast/internal/redis/wire"
	"github.com/holdfast-go/holdfast/internal/refusal"
)

// Kind is a kind of client.
type Kind = wire.Kind

// The kinds of clients.
const (
	Wrapper  = wire.Wrapper
	Single   = wire.Single
	Sentinel = wire.Sentinel
	Cluster  = wire.Cluster
	Ring     = wire.Ring
	MultiDB  = Ring + 1 // no Locker accepts it
)

// SentinelAddr is the address that go-redis gives its Sentinel clients.
const SentinelAddr = "FailoverClient"

// IsNil reports whether there is no client, also if a nil pointer stands in the interface.
func IsNil(client redis.UniversalClient) bool {
	v := reflect.ValueOf(client)
	return !v.IsValid() || v.Kind() == reflect.Pointer && v.IsNil()
}

// Client is a client and what is known about it.
type Client struct {
	redis.UniversalClient
	Kind  Kind
	Hooks Hooks

	// Inner tells where the servers are. It is the client that a wrapper embeds, or else the client itself.
	// Lock commands never bypass a wrapper, which may change them.
	Inner redis.UniversalClient
}

// Of unwraps a client, if it allows that, and finds its kind.
func Of(client redis.UniversalClient) Client {
	client = Unwrap(client)
	c := Client{UniversalClient: client, Kind: kindOf(client), Inner: client}
	if c.Kind != Wrapper {
		c.Hooks = HooksOf(client)
	} else if inner := embedded(reflect.ValueOf(client), 0); inner != nil {
		c.Inner = inner
	}
	return c
}

func kindOf(client redis.UniversalClient) Kind {
	switch c := client.(type) {
	case *redis.Client:
		if c.Options().Addr == SentinelAddr {
			return Sentinel
		}
		return Single
	case *redis.ClusterClient:
		return Cluster
	case *redis.Ring:
		return Ring
	case *redis.MultiDBClient:
		return MultiDB
	}
	return Wrapper
}

// Sharded reports whether two keys may live on different servers.
func (c Client) Sharded() bool { return c.Kind.Sharded() }

// Server returns the client of the server that has key.
func (c Client) Server(ctx context.Context, key string) (*redis.Client, error) {
	switch c := c.Inner.(type) {
	case *redis.Client:
		return c, nil
	case *redis.ClusterClient:
		return c.MasterForKey(ctx, key)
	case *redis.Ring:
		return c.GetShardClientForKey(key)
	}
	return nil, errUnknown
}

var errUnknown = errors.New("the servers of this client are not known")

// Reload makes a Cluster client ask for the layout of the cluster, in the background.
func (c Client) Reload() {
	if cluster, ok := c.Inner.(interface{ ReloadState(context.Context) }); ok {
		cluster.ReloadState(context.Background())
	}
}

type visit = func(context.Context, *redis.Client) error

// EachPrimary calls fn for all servers that keys are routed to at once, so that one that hangs delays no other.
func (c Client) EachPrimary(ctx context.Context, fn func(redis.UniversalClient)) error {
	return c.eachPrimary(ctx, c.slotless, fn)
}

func (c Client) eachPrimary(ctx context.Context, skip func(context.Context, *redis.Client) bool, fn func(redis.UniversalClient)) error {
	// It runs on goroutines of the client, where nobody else catches the panic of a hook.
	each := func(_ context.Context, server *redis.Client) error {
		return refusal.Contain(func() error {
			if !skip(ctx, server) {
				fn(server)
			}
			return nil
		})
	}
	switch c := c.Inner.(type) { // by methods, which wrappers may have too
	case interface {
		ForEachMaster(context.Context, visit) error
	}:
		return c.ForEachMaster(ctx, each)
	case interface {
		ForEachShard(context.Context, visit) error
	}:
		return c.ForEachShard(ctx, each)
	}
	fn(c.UniversalClient)
	return nil
}

// Primaries returns the clients of all servers that may hold keys.
func (c Client) Primaries(ctx context.Context) (all []redis.UniversalClient, err error) {
	var mu sync.Mutex
	err = c.eachPrimary(ctx, c.Retired, func(server redis.UniversalClient) {
		mu.Lock()
		defer mu.Unlock()
		all = append(all, server)
	})
	return all, err
}

// Scan reads one page of keys from a server. It returns when ctx ends, even if the client ignores that.
func Scan(ctx context.Context, server redis.Cmdable, cursor uint64, match string, count int64) (keys []string, next uint64, err error) {
	cmd, err := bound.Run(ctx, func(ctx context.Context) (*redis.ScanCmd, error) { return server.Scan(ctx, cursor, match, count), nil })
	if err != nil {
		return nil, 0, err
	}
	return cmd.Result()
}

// Password returns the password in the client's options, if it has one there.
func (c Client) Password() string {
	switch c := c.Inner.(type) {
	case interface{ Options() *redis.Options }:
		return c.Options().Password
	case interface{ Options() *redis.ClusterOptions }:
		return c.Options().Password
	case interface{ Options() *redis.RingOptions }:
		return c.Options().Password
	}
	return ""
}

// Explain returns an error of go-redis with advice, and without the password in its text.
func Explain(err error, password string) error {
	if errors.Is(err, redis.ErrClosed) && !errors.Is(err, refusal.ErrClosed) {
		err = fmt.Errorf("%w (%w; to rotate credentials, keep the client and set its CredentialsProviderContext)", refusal.ErrClosed, err)
	}
	return plain.Hide(err, password)
}

// Send sends one command by itself, and several as a pipeline. With pipelined even one is sent as a
// pipeline, for which go-redis has a second pool. It returns the first error; each command has its own.
func Send(ctx context.Context, client redis.UniversalClient, pipelined bool, cmds ...redis.Cmder) error {
	if len(cmds) == 1 && !pipelined {
		return Spread(client.Process(ctx, cmds[0]), cmds...)
	}
	pipe := client.Pipeline()
	_ = pipe.BatchProcess(ctx, cmds...) // it only collects them
	_, err := pipe.Exec(ctx)
	return Spread(err, cmds...)
}

// Spread returns the first error of cmds. If none has one, it gives err to all of them and returns
// that: a hook that lets nothing through need not put its error into the commands.
func Spread(err error, cmds ...redis.Cmder) error {
	for _, cmd := range cmds {
		if cmd.Err() != nil {
			return cmd.Err()
		}
	}
	for _, cmd := range cmds {
		cmd.SetErr(err)
	}
	return err
}
