package holdfast

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/alicebob/miniredis/v2"
	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast/internal/redis/queue"
	"github.com/holdfast-go/holdfast/lua"
)

// Waiters of several processes get the lock in the order in which they came, each
// the moment it is released.
func TestQueueOrder(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		k := hold(t, memLocker(t, m), "k")
		waiting := lineUp(t.Context(), 8, memLockers(t, m, 8)...)
		time.Sleep(10 * time.Second)
		start := time.Now()
		for _, next := range waiting {
			k = handOver(t, k, next, slack)
			staysHeld(t, time.Second, k)
		}
		require.NoError(t, k.Release())
		require.Less(t, time.Since(start), 8*time.Second+10*time.Millisecond, "no time between holds")
		require.Empty(t, m.Keys())
	})
}

// A hand-over is one command however many wait: the release. The waiter asks nothing
// before it starts, and a short critical section needs no renewal.
func TestHandOverIsOneCommand(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		var asked, released atomic.Int32
		newLocker := func() *Locker {
			return intercepted(t, m, func(ctx context.Context, cmd redis.Cmder, next redis.ProcessHook) error {
				if runs(cmd, lua.Release) {
					released.Add(1)
				} else if cmd.Name() != "hello" {
					asked.Add(1)
				}
				return next(ctx, cmd)
			})
		}
		held := hold(t, newLocker(), "k")
		var wg sync.WaitGroup
		for range 20 {
			l := newLocker()
			wg.Go(func() {
				k := hold(t, l, "k")
				require.Greater(t, time.Until(k.ValidUntil()), 25*time.Second)
				require.NoError(t, k.Release())
			})
		}
		time.Sleep(10*time.Second + 100*time.Millisecond) // between the calls that keep places
		require.Greater(t, asked.Load(), int32(20*10), "places are kept")
		asked.Store(0)
		released.Store(0)
		require.NoError(t, held.Release())
		wg.Wait()
		require.Zero(t, asked.Load())
		require.EqualValues(t, 21, released.Load())
		require.Empty(t, m.Keys())
	})
}

// A process that dies with waiters in it delays the others by its place and one
// claim, however many there were.
func TestDeadWaiters(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		held := hold(t, memLocker(t, m), "k")
		mortal := memClient(t, m)
		dead := newTestLocker(t, mortal)
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		waiting := lineUp(ctx, 50, dead)
		time.Sleep(time.Second)
		require.NoError(t, mortal.Close()) // from now on nothing is sent
		got := acquiring(t.Context(), memLocker(t, m), "k")
		time.Sleep(time.Second)
		passThrough(t, held, queue.MaxHandOverTTL+queue.MaxHandOverTTL/3+slack, got) // one hand-over, and the next call
		cancel()
		for _, got := range waiting {
			require.Error(t, (<-got).err)
		}
	})
}

// With a fixed lease, or little left of the claim, the lease is made full before
// the work starts.
func TestWeakGrants(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		for name, opts := range map[string][]Option{
			"fixed lease":  {WithoutRenewal()},
			"large margin": {WithMargin(5 * time.Second)},
		} {
			held := hold(t, memLocker(t, m), "k")
			got := acquiring(t.Context(), memLocker(t, m, opts...), "k")
			time.Sleep(5 * time.Second)
			k := handOver(t, held, got, patience)
			require.Equal(t, 30*time.Second, m.TTL("k"), name)
			require.Greater(t, time.Until(k.ValidUntil()), 20*time.Second, name)
			require.NoError(t, k.Release())
		}
	})
}

// handedTo returns a lock of "k" that l has waited a second for, and was handed by another Locker.
func handedTo(t *testing.T, m *miniredis.Miniredis, l *Locker) *Lock {
	t.Helper()
	k := hold(t, memLocker(t, m), "k")
	got := acquiring(t.Context(), l, "k")
	time.Sleep(time.Second)
	return handOver(t, k, got, patience)
}

func TestMaxWaiters(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		held := hold(t, memLocker(t, m), "k", WithHolder("first"))
		ctx, cancel := context.WithCancel(t.Context())
		waiting := lineUp(ctx, 2, memLockers(t, m, 2, WithMaxWaiters(2))...)
		time.Sleep(time.Second)
		start := time.Now()
		l := memLocker(t, m, WithMaxWaiters(2))
		refused := acquire(ctx, l, "k").refusal(t)
		require.Equal(t, "first", refused.Holder)
		require.Equal(t, "k", refused.Key)
		require.Less(t, time.Since(start), 100*time.Millisecond)
		cancel()
		allCancelled(t, waiting)
		time.Sleep(time.Second)
		require.Equal(t, []string{"k"}, m.Keys(), "a waiter that gives up leaves the queue")
		acquire(t.Context(), l, "k", WithWait(time.Second)).fails(t, ErrNotAcquired)
		require.GreaterOrEqual(t, time.Since(start), 2*time.Second, "there is room again")
		require.NoError(t, held.Release())
	})
}

func TestMinHold(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		a, b := memLocker(t, m), memLocker(t, m)
		for _, min := range []time.Duration{10 * time.Second, time.Minute} { // below and above the TTL
			start := time.Now()
			k := hold(t, a, "k", WithMinHold(min), WithHolder("first"))
			time.Sleep(time.Second)
			require.NoError(t, k.Release())
			require.ErrorIs(t, k.Release(), ErrNotHeld)
			require.ErrorIs(t, context.Cause(k.Context()), ErrReleased)
			require.Equal(t, min-time.Second, m.TTL("k").Round(10*time.Millisecond))
			refused := tryAcquire(t.Context(), b, "k").refusal(t)
			require.Equal(t, "first", refused.Holder)
			next := hold(t, b, "k")
			require.GreaterOrEqual(t, time.Since(start), min)
			require.Less(t, time.Since(start), min+100*time.Millisecond)
			require.NoError(t, next.Release())
			// One that was held for longer is free at once.
			k = hold(t, a, "k", WithMinHold(time.Second))
			time.Sleep(2 * time.Second)
			require.NoError(t, k.Release())
			require.Empty(t, m.Keys())
		}
	})
}

// One renewal without an answer does not cost a lock that was handed over, though what
// is left of its lease is much less than a TTL.
func TestHandedLockOutlivesAHungRenewal(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		var renewals atomic.Int32
		l := intercepted(t, m, func(ctx context.Context, cmd redis.Cmder, next redis.ProcessHook) error {
			if runs(cmd, lua.Renew) && renewals.Add(1) == 1 {
				<-t.Context().Done()
			}
			return next(ctx, cmd)
		})
		k := handedTo(t, m, l)
		staysHeld(t, 10*time.Second, k)
		require.GreaterOrEqual(t, renewals.Load(), int32(2))
		require.NoError(t, k.Release())
	})
}

// What makes a weak grant full may run late, after an Extend: it must not shorten that.
func TestConfirmationThatRunsLate(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		var late func()
		l := intercepted(t, m, func(ctx context.Context, cmd redis.Cmder, next redis.ProcessHook) error {
			if late != nil || !runs(cmd, lua.Renew, lua.Extend) {
				return next(ctx, cmd)
			}
			late = func() { require.NoError(t, next(t.Context(), redis.NewCmd(ctx, cmd.Args()...))) }
			return errDead
		}, WithoutRenewal())
		k := handedTo(t, m, l)
		require.NotNil(t, late)
		require.NoError(t, k.Extend(t.Context(), time.Hour))
		late()
		require.NoError(t, k.Err())
		require.GreaterOrEqual(t, m.TTL("k"), time.Until(k.ValidUntil()))
		require.NoError(t, k.Release())
	})
}
