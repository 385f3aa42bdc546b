package holdfast

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/alicebob/miniredis/v2"
	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/assert"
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

// quiet keeps expected warnings out of the test's output.
func quiet() Option { return WithLogger(slog.New(slog.DiscardHandler)) }

// hold acquires, and fails the test if it cannot.
func hold(t *testing.T, l *Locker, key string, opts ...Option) *Lock {
	t.Helper()
	k, err := l.Acquire(t.Context(), key, opts...)
	require.NoError(t, err)
	return k
}

// ends waits for the end of a lock's context and returns when that was.
func ends(k *Lock) time.Time {
	<-k.Context().Done()
	return time.Now()
}

// lostBecause asserts that a lock is lost, with a reason.
func lostBecause(t *testing.T, k *Lock, reason string) {
	t.Helper()
	for _, err := range []error{k.Err(), context.Cause(k.Context())} {
		var lost *LostError
		require.ErrorAs(t, err, &lost)
		require.Equal(t, reason, lost.Reason)
		require.Equal(t, k.Key(), lost.Key)
		require.ErrorIs(t, err, ErrLost)
		require.ErrorIs(t, err, ErrNotHeld)
	}
}

// idleSoon asserts that a Locker has no goroutine left after a moment.
func idleSoon(t *testing.T, l *Locker) {
	t.Helper()
	time.Sleep(10 * time.Second)
	require.Zero(t, l.group.Running(), "goroutines of the Locker")
}

// patience ends a test that hangs. Nothing takes that long, however slow the machine is.
const patience = time.Minute

// warm lets the Locker find out that scripts run, so that a test's faults hit the
// commands that it means.
func warm(t *testing.T, l *Locker, opts ...Option) {
	t.Helper()
	k := hold(t, l, "warm", opts...)
	require.NoError(t, k.Release())
}

// absent waits until a key is gone. Its TTL must be longer than the patience of tests.
func absent(t *testing.T, s *redistest.Server, key string) {
	t.Helper()
	redistest.Eventually(t, patience, key+" is gone", func() bool {
		return s.Admin().Exists(context.Background(), key).Val() == 0
	})
}

// requireOwner checks that a lock's key is its own.
func requireOwner(t *testing.T, m *miniredis.Miniredis, k *Lock) {
	t.Helper()
	owner, err := m.Get(k.key)
	require.NoError(t, err)
	require.Equal(t, k.Owner(), owner)
}

// slack is what a call may take under virtual time, in which all of them take none.
const slack = 10 * time.Millisecond

// outcome is what came of an Acquire on a goroutine of its own.
type outcome struct {
	k   *Lock
	err error
}

// acquiring starts an Acquire.
func acquiring(ctx context.Context, l *Locker, key string, opts ...Option) <-chan outcome {
	got := make(chan outcome, 1)
	go func() { // ends with ctx, at the latest
		k, err := l.Acquire(ctx, key, opts...)
		got <- outcome{k, err}
	}()
	return got
}

// acquiringMany starts n of them, of several Lockers in turn, and returns when all have
// a place, which they have got in that order.
func acquiringMany(t *testing.T, c redis.Cmdable, n int, key string, lockers ...*Locker) (waiting []<-chan outcome) {
	t.Helper()
	for i := range n {
		waiting = append(waiting, acquiring(t.Context(), lockers[i%len(lockers)], key))
		queued(t, c, key, int64(i+1))
	}
	return waiting
}

// queued waits until n are in the queue of key.
func queued(t *testing.T, c redis.Cmdable, key string, n int64) {
	t.Helper()
	names, ok := keyspace.CompanionsOf(key)
	require.True(t, ok)
	redistest.Eventually(t, patience, fmt.Sprintf("%d wait for %s", n, key), func() bool {
		return c.ZCard(context.Background(), names.Queue).Val() == n
	})
}

// granted returns the lock that an Acquire has got within a time that is far more
// than it needs.
func granted(t *testing.T, got <-chan outcome, within time.Duration) *Lock {
	t.Helper()
	select {
	case o := <-got:
		require.NoError(t, o.err)
		return o.k
	case <-time.After(within):
		require.FailNow(t, "still waiting", "after %v", within)
		return nil
	}
}

// idle waits until a Locker has no goroutine.
func idle(t *testing.T, l *Locker) {
	t.Helper()
	redistest.Eventually(t, patience, "the Locker is idle", func() bool { return l.group.Running() == 0 })
}

// together runs fn n times at the same time.
func together(n int, fn func(i int)) {
	var wg sync.WaitGroup
	for i := range n {
		wg.Go(func() { fn(i) })
	}
	wg.Wait()
}

// cycles has n goroutines take and release keys of their own.
func cycles(t *testing.T, l *Locker, n, times int) {
	t.Helper()
	together(n, func(i int) {
		for range times {
			k, err := l.Acquire(context.Background(), fmt.Sprint("k", i))
			if !assert.NoError(t, err) {
				return
			}
			if err := k.Release(); err != nil {
				t.Error(err)
				return
			}
		}
	})
}

// held takes n locks.
func held(t *testing.T, l *Locker, n int) []*Lock {
	t.Helper()
	locks := make([]*Lock, n)
	for i := range locks {
		locks[i] = hold(t, l, fmt.Sprint("k", i))
	}
	return locks
}

// aclUser gives the server a user with these rights and returns its client.
func aclUser(t *testing.T, s *redistest.Server, rules ...string) *redis.Client {
	t.Helper()
	args := []any{"ACL", "SETUSER", "app", "reset", "resetchannels", "on", ">secret"} // Redis 6.2 begins with all channels
	for _, r := range rules {
		args = append(args, r)
	}
	require.NoError(t, s.Admin().Do(t.Context(), args...).Err())
	return s.Client(func(o *redis.Options) { o.Username, o.Password = "app", "secret" })
}

// renewed waits until all locks have been renewed by calls that began after this one.
func renewed(t *testing.T, locks ...*Lock) {
	t.Helper()
	for range 2 { // the first may have been under way
		before := make([]time.Time, len(locks))
		for i, k := range locks {
			before[i] = k.ValidUntil()
		}
		for i, k := range locks {
			redistest.Eventually(t, patience, "a renewal of "+k.Key(), func() bool { return k.ValidUntil().After(before[i]) })
			require.NoError(t, k.Err())
		}
	}
}
