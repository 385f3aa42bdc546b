package holdfast

import (
	"context"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/alicebob/miniredis/v2"
	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast/internal/bound"
	"github.com/holdfast-go/holdfast/internal/faultproxy"
	"github.com/holdfast-go/holdfast/internal/keyspace"
	"github.com/holdfast-go/holdfast/internal/redistest"
)

// The answer to SET comes at the very moment at which time is up: the attempt sends no
// second command, which would have no bound.
func TestAnswerAtTheLastMoment(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		mustAcquire(t, memLocker(t, m, WithTTL(time.Hour), WithMaxHold(Unlimited)), "k")
		var armed atomic.Bool
		l := intercepted(t, m, func(ctx context.Context, cmd redis.Cmder, next redis.ProcessHook) error {
			if !armed.Load() {
				return next(ctx, cmd)
			}
			if cmd.Name() == "set" {
				err := next(ctx, cmd)
				end, _ := ctx.Deadline()
				time.Sleep(time.Until(end))
				return err
			}
			bound.Sleep(ctx, 10*time.Minute)
			return next(ctx, cmd)
		})
		warm(t, l)
		armed.Store(true)
		bad := 0
		for range 100 {
			start := time.Now()
			_, err := l.TryAcquire(t.Context(), "k")
			require.Error(t, err)
			if d := time.Since(start); d > 6*time.Second {
				bad++
				t.Logf("TryAcquire took %v: %v", d, err)
				if bad > 3 {
					break
				}
			}
		}
		armed.Store(false)
		time.Sleep(time.Hour)
		if bad > 0 {
			t.Error("TryAcquire has no bound")
		}
	})
}

// A release whose first try never reached a server is told that the lock is somebody
// else's.
func TestReleaseThatWasNotSent(t *testing.T) {
	networkBubble(t, func(t *testing.T, m *miniredis.Miniredis, n *network) {
		l := newTestLocker(t, n.client(t, retries(-1)))
		k := hold(t, l, "k")
		n.Down()
		_, err := l.TryAcquire(t.Context(), "other") // else it would go out on a connection that is broken
		require.ErrorIs(t, err, ErrUnavailable)
		// As in a failover to a server without the lock: somebody else takes it.
		m.FlushAll()
		other := hold(t, memLocker(t, m), "k")
		got := make(chan error, 1)
		go func() { got <- k.Release() }() // ends with its limit
		time.Sleep(time.Second)
		require.NoError(t, n.Up())
		require.ErrorIs(t, <-got, ErrLost)
		require.NoError(t, other.Err())
	})
}

// What a waiter heard last is old when others are before it, and still the reason
// why it did not get the lock.
func TestOldKnowledgeIsNoSilence(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		require.NoError(t, m.Set("k", "dead"))
		m.SetTTL("k", 150*time.Millisecond)
		first := acquiring(t.Context(), memLocker(t, m), "k")
		synctest.Wait()
		_, err := memLocker(t, m).Acquire(t.Context(), "k", WithWait(600*time.Millisecond))
		require.NoError(t, granted(t, first, slack).Err())
		require.ErrorIs(t, err, ErrNotAcquired)
		require.NotErrorIs(t, err, ErrUnavailable)
	})
}

// WithMaxWaiters does not refuse one who waits already, whose place ran out meanwhile.
func TestMaxWaitersKeepsWhoWaits(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		hold(t, memLocker(t, m), "k")
		ctx, cancel := context.WithCancel(t.Context())
		first := acquiring(ctx, memLocker(t, m), "k", WithMaxWaiters(1))
		synctest.Wait()
		names, _ := keyspace.CompanionsOf("k")
		// As if it had been silent for long, another has got the only place.
		m.Del(names.Queue)
		m.Del(names.Waiters)
		_, err := m.ZAdd(names.Queue, 1, "other/1")
		require.NoError(t, err)
		m.HSet(names.Waiters, "other/1", "1 9999999999999 2000 0 PUBLISH c")
		time.Sleep(time.Second)
		places, err := m.ZMembers(names.Queue)
		require.NoError(t, err)
		require.Len(t, places, 2, "it is back, behind")
		cancel()
		require.ErrorIs(t, (<-first).err, context.Canceled)
	})
}

// Messages come for keys with any bytes in their hash tag: the server keeps the channel
// as it is.
func TestQueueNULChannel(t *testing.T) {
	t.Parallel()
	redistest.NeedVersion(t, 7, 0) // for sharded channels
	cl := redistest.StartCluster(t, 1)
	for _, key := range []string{"ab", "a\x00b", "a b\nc", "x{t\x00u}y"} {
		k := mustAcquire(t, newTestLocker(t, cl.Client()), key)
		l := newTestLocker(t, cl.Client())
		got := acquiring(t.Context(), l, key)
		c := cl.Nodes[0].Admin()
		queued(t, c, key, 1)
		names, _ := keyspace.CompanionsOf(key)
		place := strings.Join(c.HVals(t.Context(), names.Waiters).Val(), "")
		require.Contains(t, place, " SPUBLISH holdfast:{"+keyspace.Tag(key)+"}:")
		require.NoError(t, k.Release())
		require.NoError(t, granted(t, got, patience).Release())
	}
}

// Calls that hang do not keep a waiter from asking again.
func TestQueueHungCalls(t *testing.T) {
	networkBubble(t, func(t *testing.T, m *miniredis.Miniredis, n *network) {
		l := newTestLocker(t, n.client(t, func(o *redis.Options) { o.ReadTimeout = -1 }))
		warm(t, l)
		require.NoError(t, m.Set("k", "dead"))
		m.SetTTL("k", 2500*time.Millisecond)
		got := acquiring(t.Context(), l, "k")
		time.Sleep(time.Second)
		hung := n.Inject(faultproxy.Rule{Match: isWait, Times: 3, Do: faultproxy.HoldRequest()})
		k := granted(t, got, 15*time.Second)
		require.Equal(t, 3, hung.Fired())
		require.NoError(t, k.Release())
	})
}

// A hook that panics for one key costs the others of its batch time, not their keys.
func TestBatchPanicForOne(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		var armed atomic.Bool
		c := memClient(t, m)
		c.AddHook(redistest.EachCommand(func(cmd redis.Cmder) {
			if armed.Load() && strings.Contains(fmt.Sprint(cmd.Args()...), "spoilt") {
				panic("spoilt key")
			}
		}))
		l := newTestLocker(t, c, WithTTL(time.Hour))
		bad, locks := hold(t, l, "spoilt"), held(t, l, 200)
		armed.Store(true)
		together(len(locks), func(i int) {
			if i%20 == 0 {
				_ = bad.Release()
			}
			_ = locks[i].Release()
		})
		time.Sleep(10 * time.Second)
		require.Subset(t, []string{"spoilt"}, m.Keys(), "only the spoilt key is left")
	})
}

// What a Locker sends first, to learn that the server runs scripts, may run late, when
// the acquisition that it was sent for holds the lock: it must not give that back.
func TestProbeThatRunsLate(t *testing.T) {
	networkBubble(t, func(t *testing.T, m *miniredis.Miniredis, n *network) {
		late := n.Inject(faultproxy.Rule{Match: faultproxy.Command("EVAL"), Times: 1, Do: faultproxy.HoldRequest()})
		k := hold(t, newTestLocker(t, n.client(t, impatient, retries(-1))), "k")
		require.Equal(t, 1, late.Fired())
		late.Release()
		synctest.Wait()
		requireOwner(t, m, k)
		require.NoError(t, k.Release())
	})
}
