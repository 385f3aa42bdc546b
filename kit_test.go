package holdfast

import (
	"cmp"
	"context"
	"net"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/alicebob/miniredis/v2"
	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast/internal/keyspace"
	"github.com/holdfast-go/holdfast/internal/memredis"
	"github.com/holdfast-go/holdfast/internal/redistest"
	"github.com/holdfast-go/holdfast/internal/script"
)

// bubble runs fn under virtual time, with a miniredis whose keys expire by it.
// Everything that fn starts must have ended when it returns.
func bubble(t *testing.T, fn func(t *testing.T, m *miniredis.Miniredis)) {
	t.Helper()
	redistest.NoServer(t)
	synctest.Test(t, func(t *testing.T) { fn(t, memredis.NewMiniredis(t)) })
}

// enoughConns are so many that nobody in a bubble waits for one: go-redis reuses the timers of that, and one
// of another bubble is fatal.
const enoughConns = 500

// memClient returns a client of m that uses no sockets, so that it may be used in
// a bubble. It is closed at the end of the test.
func memClient(t *testing.T, m *miniredis.Miniredis, change ...func(*redis.Options)) *redis.Client {
	t.Helper()
	o := &redis.Options{
		Addr: "127.0.0.1:1", Protocol: 2, DisableIdentity: true, PoolSize: enoughConns,
		Dialer: func(context.Context, string, string) (net.Conn, error) { return m.Dial() },
	}
	for _, f := range change {
		f(o)
	}
	c := redis.NewClient(o)
	t.Cleanup(func() { _ = c.Close() })
	return c
}

// memLocker returns a Locker on m, closed at the end of the test.
func memLocker(t *testing.T, m *miniredis.Miniredis, opts ...Option) *Locker {
	t.Helper()
	return newTestLocker(t, memClient(t, m), opts...)
}

// newTestLocker returns a Locker that is closed at the end of the test.
func newTestLocker(t *testing.T, client redis.UniversalClient, opts ...Option) *Locker {
	t.Helper()
	l, err := New(client, append([]Option{quiet()}, opts...)...)
	require.NoError(t, err)
	t.Cleanup(func() { closeAtOnce(l) })
	return l
}

// rounds is how often a test repeats what is random or costs time: with -short less often.
func rounds(n int) int {
	if testing.Short() {
		return (n + 4) / 5
	}
	return n
}

// closeAtOnce closes a Locker whose holders all release at once, so that it does not wait for their margins.
func closeAtOnce(l *Locker) {
	l.mu.Lock()
	locks := slices.Clone(l.watch.expiries.All())
	l.mu.Unlock()
	var wg sync.WaitGroup
	for _, k := range locks {
		wg.Go(func() { _ = k.Release() })
	}
	_ = l.Close()
	wg.Wait()
}

// interceptor is a hook that sees each command by itself, also those of pipelines. next sends one.
type interceptor func(ctx context.Context, cmd redis.Cmder, next redis.ProcessHook) error

func (interceptor) DialHook(next redis.DialHook) redis.DialHook { return next }

func (i interceptor) ProcessHook(next redis.ProcessHook) redis.ProcessHook {
	return func(ctx context.Context, cmd redis.Cmder) error { return i(ctx, cmd, next) }
}

func (i interceptor) ProcessPipelineHook(next redis.ProcessPipelineHook) redis.ProcessPipelineHook {
	return func(ctx context.Context, cmds []redis.Cmder) (first error) {
		for _, cmd := range cmds {
			cmd.SetErr(i(ctx, cmd, func(ctx context.Context, cmd redis.Cmder) error { return next(ctx, []redis.Cmder{cmd}) }))
			first = cmp.Or(first, cmd.Err())
		}
		return first
	}
}

// intercepted returns a Locker on m whose commands pass i.
func intercepted(t *testing.T, m *miniredis.Miniredis, i interceptor, opts ...Option) *Locker {
	t.Helper()
	c := memClient(t, m)
	c.AddHook(i)
	return newTestLocker(t, c, opts...)
}

// runs reports whether a command runs one of these scripts.
func runs(cmd redis.Cmder, texts ...string) bool {
	return strings.HasPrefix(cmd.Name(), "eval") &&
		slices.ContainsFunc(texts, func(text string) bool { return cmd.Args()[1] == text || cmd.Args()[1] == script.New(text).Digest() })
}

// entryOf returns the first waiter for key, the number of its latest call, and its channel.
func entryOf(t *testing.T, c redis.Cmdable, key string) (owner string, call int, channel string) {
	t.Helper()
	names, _ := keyspace.CompanionsOf(key)
	owners := c.ZRange(t.Context(), names.Queue, 0, 0).Val()
	require.NotEmpty(t, owners)
	fields := strings.SplitN(c.HGet(t.Context(), names.Waiters, owners[0]).Val(), " ", 6)
	require.Len(t, fields, 6)
	call, err := strconv.Atoi(fields[0])
	require.NoError(t, err)
	return owners[0], call, fields[5]
}
