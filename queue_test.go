package holdfast

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/alicebob/miniredis/v2"
	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast/internal/queue"
	"github.com/holdfast-go/holdfast/lua"
)

// Waiters of several processes get the lock in the order in which they came, each
// the moment it is released.
func TestQueueOrder(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		first := hold(t, memLocker(t, m), "k")
		var mu sync.Mutex
		var order []int
		var wg sync.WaitGroup
		for i := range 8 {
			l := memLocker(t, m)
			wg.Go(func() {
				k, err := l.Acquire(t.Context(), "k")
				if !assert.NoError(t, err) {
					return
				}
				mu.Lock()
				order = append(order, i)
				mu.Unlock()
				time.Sleep(time.Second)
				require.NoError(t, k.Err())
				require.NoError(t, k.Release())
			})
			time.Sleep(5 * time.Millisecond)
		}
		time.Sleep(10 * time.Second)
		start := time.Now()
		require.NoError(t, first.Release())
		wg.Wait()
		require.Equal(t, []int{0, 1, 2, 3, 4, 5, 6, 7}, order)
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
				require.Greater(t, time.Until(k.ValidUntil()), queue.MaxClaim/2)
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
		var wg sync.WaitGroup
		for range 50 {
			wg.Go(func() {
				_, err := dead.Acquire(ctx, "k")
				require.Error(t, err)
			})
		}
		time.Sleep(time.Second)
		require.NoError(t, mortal.Close()) // from now on nothing is sent
		got := make(chan time.Time, 1)
		wg.Go(func() {
			k := hold(t, memLocker(t, m), "k")
			got <- time.Now()
			require.NoError(t, k.Release())
		})
		time.Sleep(time.Second)
		start := time.Now()
		require.NoError(t, held.Release())
		waited := (<-got).Sub(start)
		require.LessOrEqual(t, waited, queue.MaxClaim+queue.MaxClaim/3+10*time.Millisecond, "one claim, and the next call")
		cancel()
		wg.Wait()
	})
}

var errDead = errors.New("connection refused")

// With a fixed lease, or little left of the claim, the lease is made full before
// the work starts.
func TestWeakGrants(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		for name, opts := range map[string][]Option{
			"fixed lease":  {WithoutRenewal()},
			"large margin": {WithMargin(5 * time.Second)},
		} {
			held := hold(t, memLocker(t, m), "k")
			l := memLocker(t, m, opts...)
			done := make(chan struct{})
			go func() {
				defer close(done)
				k := hold(t, l, "k")
				require.Equal(t, 30*time.Second, m.TTL("k"), name)
				require.Greater(t, time.Until(k.ValidUntil()), 20*time.Second, name)
				require.NoError(t, k.Release())
			}()
			time.Sleep(5 * time.Second)
			require.NoError(t, held.Release())
			<-done
		}
	})
}

// A handed lock that is held for longer gets its full TTL soon, and keeps it.
func TestHandedLockIsRenewed(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		held := hold(t, memLocker(t, m), "k")
		got := acquiring(t.Context(), memLocker(t, m), "k")
		time.Sleep(time.Second)
		require.NoError(t, held.Release())
		k := granted(t, got, patience)
		require.LessOrEqual(t, m.TTL("k"), queue.MaxClaim)
		time.Sleep(maxSleep + 10*time.Millisecond)
		require.Greater(t, m.TTL("k"), 29*time.Second)
		time.Sleep(5 * time.Minute)
		require.NoError(t, k.Err())
		require.NoError(t, k.Release())
	})
}

func TestMaxWaiters(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		held := hold(t, memLocker(t, m), "k", WithHolder("first"))
		ctx, cancel := context.WithCancel(t.Context())
		var wg sync.WaitGroup
		for range 2 {
			l := memLocker(t, m, WithMaxWaiters(2))
			wg.Go(func() {
				_, err := l.Acquire(ctx, "k")
				require.ErrorIs(t, err, context.Canceled)
			})
		}
		time.Sleep(time.Second)
		start := time.Now()
		l := memLocker(t, m, WithMaxWaiters(2))
		_, err := l.Acquire(ctx, "k")
		var refused *HeldError
		require.ErrorAs(t, err, &refused)
		require.ErrorIs(t, err, ErrNotAcquired)
		require.Equal(t, "first", refused.Holder)
		require.Equal(t, "k", refused.Key)
		require.Less(t, time.Since(start), 100*time.Millisecond)
		cancel()
		wg.Wait()
		time.Sleep(time.Second)
		require.Equal(t, []string{"k"}, m.Keys(), "who gives up leaves the queue")
		_, err = l.Acquire(t.Context(), "k", WithWait(time.Second))
		require.ErrorIs(t, err, ErrNotAcquired)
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
			_, err := b.TryAcquire(t.Context(), "k")
			var refused *HeldError
			require.ErrorAs(t, err, &refused)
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
		held := hold(t, memLocker(t, m), "k")
		var renewals atomic.Int32
		open := make(chan struct{})
		defer close(open)
		l := intercepted(t, m, func(ctx context.Context, cmd redis.Cmder, next redis.ProcessHook) error {
			if runs(cmd, lua.Renew) && renewals.Add(1) == 1 {
				<-open
			}
			return next(ctx, cmd)
		})
		got := acquiring(t.Context(), l, "k")
		time.Sleep(time.Second)
		require.NoError(t, held.Release())
		k := granted(t, got, patience)
		time.Sleep(10 * time.Second)
		require.NoError(t, k.Err())
		require.GreaterOrEqual(t, renewals.Load(), int32(2))
		require.NoError(t, k.Release())
	})
}

// What makes a weak grant full may run late, after an Extend: it must not shorten that.
func TestConfirmationThatRunsLate(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		held := hold(t, memLocker(t, m), "k")
		var late func()
		l := intercepted(t, m, func(ctx context.Context, cmd redis.Cmder, next redis.ProcessHook) error {
			if late != nil || !runs(cmd, lua.Renew, lua.Extend) {
				return next(ctx, cmd)
			}
			late = func() { require.NoError(t, next(t.Context(), redis.NewCmd(ctx, cmd.Args()...))) }
			return errDead
		}, WithoutRenewal())
		got := acquiring(t.Context(), l, "k")
		time.Sleep(time.Second)
		require.NoError(t, held.Release())
		k := granted(t, got, patience)
		require.NotNil(t, late)
		require.NoError(t, k.Extend(t.Context(), time.Hour))
		late()
		require.NoError(t, k.Err())
		require.GreaterOrEqual(t, m.TTL("k"), time.Until(k.ValidUntil()))
		require.NoError(t, k.Release())
	})
}
