package tests

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/alicebob/miniredis/v2"
	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"

	. "github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/fencing"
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
		require.False(t, m.Exists("{k}:queue"), "a waiter that gives up leaves the queue")

		// If the first waiter has left before the second, the field with the empty name has a record of that timeout.
		fields, _ := m.HKeys("{k}:waiters") // Otherwise the key is gone.
		require.Subset(t, []string{""}, fields)
		acquire(t.Context(), l, "k", WithWait(time.Second)).fails(t, ErrNotAcquired)
		require.GreaterOrEqual(t, time.Since(start), 2*time.Second, "there is room again")
		time.Sleep(patience)
		require.Equal(t, []string{"k"}, m.Keys(), "the record expires")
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

// How long a wait takes depends on the holder alone; the TTL plays no part.
func TestQueueOutlivesTTL(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		k := hold(t, memLocker(t, m, WithTTL(500*time.Millisecond)), "k")
		for _, ctx := range []context.Context{t.Context(), timeoutAfter(t, 10*time.Minute)} {
			got := acquiring(ctx, memLocker(t, m, WithTTL(500*time.Millisecond)), "k")
			time.Sleep(20 * time.Second)
			require.Empty(t, got)
			k = handOver(t, k, got, slack)
		}
		require.NoError(t, k.Release())
	})
}

// A wait in the queue ends at the moment its limit or its context
// says, and the options of the call count.
func TestQueueWaitEnds(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		k := hold(t, memLocker(t, m), "k")
		l := memLocker(t, m, WithWait(10*time.Second))
		took := func(want time.Duration, ctx context.Context, opts ...Option) {
			t.Helper()
			o := acquire(ctx, l, "k", opts...).after(t, want)
			require.ErrorIs(t, o.err, ErrNotAcquired)
			require.NotEmpty(t, errorAs[*HeldError](t, o.err).Holder)
			require.Equal(t, ctx.Err() != nil, errors.Is(o.err, context.DeadlineExceeded))
			time.Sleep(time.Second)
			require.Equal(t, []string{"k"}, m.Keys(), "nothing is left")
		}
		took(10*time.Second, t.Context())
		took(200*time.Millisecond, t.Context(), WithWait(200*time.Millisecond))
		took(1200*time.Millisecond, t.Context(), WithWait(1200*time.Millisecond))
		took(0, t.Context(), WithWait(0))
		took(1234*time.Millisecond, timeoutAfter(t, 1234*time.Millisecond), WithWait(time.Hour))
		require.NoError(t, k.Release())
	})
}

// A long wait keeps its place: order is that of arrival after sixty windows.
func TestQueuePlaceIsKept(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		first := hold(t, memLocker(t, m, WithMaxHold(Unlimited)), "k")
		waiting := lineUp(t.Context(), 5, memLockers(t, m, 5, WithTTL(time.Second))...)
		time.Sleep(shortOr(15*time.Second, time.Minute))
		for i, got := range waiting {
			first = handOver(t, first, got, time.Second)
			for _, later := range waiting[i+1:] {
				require.Empty(t, later)
			}
		}
		require.NoError(t, first.Release())
		require.Empty(t, m.Keys())
	})
}

// deadWaiters puts n waiters into the queue that will never be heard of again.
func deadWaiters(t *testing.T, l *Locker, key string, n int, entry queue.Entry) {
	t.Helper()
	for i := range n {
		dead := Lease{Key: key, Owner: fmt.Sprint("dead/", i), TTL: time.Minute}
		require.True(t, redisStoreOf(l).Wait(t.Context(), queue.Call{Lease: dead, Entry: entry, N: 1}).Queued)
	}
}

// Fifty waiters that died together cost the next one no more than one window,
// one hand-over and the time to a call, whether the lock is released at once or later, or its holder died as well.
func TestQueueOfDeadWaiters(t *testing.T) {
	for _, ttl := range []time.Duration{20 * time.Millisecond, 300 * time.Millisecond, 2 * time.Second, 30 * time.Second} {
		for _, after := range []time.Duration{0, 100 * time.Millisecond, time.Second, 3 * time.Second} {
			bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
				l, other := memLocker(t, m), memLocker(t, m, WithTTL(ttl))
				s := queue.Entry{HandOverTTL: min(ttl, queue.MaxHandOverTTL)}
				k := hold(t, l, "k")
				deadWaiters(t, l, "k", 50, s)
				got := acquiring(t.Context(), other, "k")
				time.Sleep(after)
				passThrough(t, k, s.Window()*4/3+s.HandOverTTL+slack, got)
			})
		}
	}
}

// When the holder dies without a word the first in the queue has the lock at the
// moment its key ends, and the others in turn.
func TestQueueAfterDeadHolder(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		require.NoError(t, m.Set("k", "dead/1"))
		m.SetTTL("k", 7*time.Second)
		end := time.Now().Add(7 * time.Second)
		waiting := lineUp(t.Context(), 5, memLocker(t, m, WithWait(20*time.Second)))
		for _, got := range waiting {
			k := granted(t, got, time.Minute)
			require.LessOrEqual(t, time.Since(end), 10*time.Millisecond)
			require.NoError(t, k.Release())
		}
	})
}

// A message that comes late, twice, for nobody, or with numbers that cannot be,
// grants nothing, and makes nobody ask without end.
func TestQueueMessagesFromElsewhere(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		k := hold(t, memLocker(t, m), "k")
		l := memLocker(t, m, WithFencing())
		got := acquiring(t.Context(), l, "k")
		time.Sleep(time.Minute)
		c := memClient(t, m)
		owner, calls, channel := entryOf(t, c, "k")
		require.Less(t, calls, 106, "a call each 583 to 667 ms")
		for _, text := range []string{
			fmt.Sprint(calls-4, " 1 ", owner), // of a call that is remembered, but older than a hand-over can be
			"", " ", "x", "1", "1 1", "1 1 ", "0 1 " + owner, "-1 1 " + owner, "1 1 " + owner, "5 1 " + owner,
			fmt.Sprint(calls+1000, " 1 ", owner), "99999999999999999999 1 " + owner, fmt.Sprint(calls, " 0 ", owner),
			fmt.Sprint(calls, " -1 ", owner), fmt.Sprint(calls, " 1 somebody/else"),
			"\xff\x00 \xff " + owner,
		} {
			for range 10 {
				m.Publish(channel, text)
			}
			time.Sleep(10 * time.Millisecond)
			require.Empty(t, got, "%q", text)
		}
		time.Sleep(time.Minute)
		before := calls
		_, calls, _ = entryOf(t, c, "k")
		require.Less(t, calls-before, 105+10*10, "at most one call for a message")
		next := handOver(t, k, got, time.Second)
		m.Publish(channel, fmt.Sprint(calls, " 1 ", owner))
		require.NoError(t, next.Release())
		m.Publish(channel, fmt.Sprint(calls, " 1 ", owner))
		time.Sleep(time.Second)
		require.Equal(t, []string{"{k}:fence"}, m.Keys())
	})
}

// TryAcquire never gets the lock at a hand-over, nor takes a place.
func TestQueueTryAcquire(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		k, l := hold(t, memLocker(t, m), "k"), memLocker(t, m)
		waiting := lineUp(t.Context(), 20, l)
		var stop atomic.Bool
		var wg sync.WaitGroup
		for _, other := range memLockers(t, m, 3) {
			wg.Go(func() {
				for !stop.Load() {
					tryAcquire(t.Context(), other, "k").fails(t, ErrNotAcquired)
					time.Sleep(100 * time.Microsecond)
				}
			})
		}
		for i, got := range waiting {
			k = handOver(t, k, got, time.Second)
			time.Sleep(time.Millisecond)
			n, _ := m.ZMembers("{k}:queue")
			require.Len(t, n, 19-i)
		}
		stop.Store(true)
		wg.Wait()
		require.NoError(t, k.Release())
	})
}

// Tokens grow from one hand-over to the next, and are those of the lock that is held.
func TestQueueTokensGrow(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		var last fencing.Token
		k := hold(t, memLocker(t, m, WithFencing()), "k")
		var waiting []<-chan outcome
		for i := range 20 {
			opts := []Option{WithFencing(), WithTTL([]time.Duration{50 * time.Millisecond, time.Second, time.Minute}[i%3])}
			if i%2 == 0 {
				opts = append(opts, WithoutRenewal())
			}
			waiting = append(waiting, acquiring(t.Context(), memLocker(t, m), "k", opts...))
			time.Sleep(time.Millisecond)
		}
		for _, got := range waiting {
			require.Greater(t, k.Token(), last)
			last = k.Token()
			m.CheckGet(t, "{k}:fence", fmt.Sprint(last))
			k = handOver(t, k, got, time.Second)
			ctxToken, ok := fencing.FromContext(k.Context())
			require.True(t, ok)
			require.Equal(t, k.Token(), ctxToken)
		}
		require.NoError(t, k.Release())
	})
}

// What a waiter heard last is old when others are before it, and still the reason
// why it did not get the lock.
func TestOldRefusalIsNotUnavailable(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		require.NoError(t, m.Set("k", "dead"))
		m.SetTTL("k", 150*time.Millisecond)
		first := acquiring(t.Context(), memLocker(t, m), "k")
		synctest.Wait()
		_, err := memLocker(t, m).Acquire(t.Context(), "k", WithWait(600*time.Millisecond))
		require.NoError(t, granted(t, first, slack).Err())
		requireError(t, err, ErrNotAcquired)
	})
}
