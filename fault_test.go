package holdfast

import (
	"context"
	"fmt"
	"math/rand/v2"
	"testing"
	"testing/synctest"
	"time"

	"github.com/alicebob/miniredis/v2"
	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast/internal/faultproxy"
)

// An Acquire whose reply was lost has the lock, or it has an error and
// the key is gone soon. It is never refused by its own first try.
func TestLostAcquireReply(t *testing.T) {
	for _, again := range []int{-1, 3} {
		for name, do := range map[string]faultproxy.Action{"held back": faultproxy.HoldReply(), "closed": faultproxy.DropReplyAndClose()} {
			t.Run(fmt.Sprintf("retries %d %s", again, name), func(t *testing.T) {
				networkBubble(t, func(t *testing.T, m *miniredis.Miniredis, n *network) {
					l := newTestLocker(t, n.client(t, retries(again)))
					warm(t, l)
					lost := n.Inject(faultproxy.Rule{Match: faultproxy.Command("SET"), Times: 1, Do: do})
					k, err := l.TryAcquire(t.Context(), "k")
					require.Equal(t, 1, lost.Fired())
					if err != nil {
						require.Negative(t, again)
						require.ErrorIs(t, err, ErrUnavailable)
						require.NotErrorIs(t, err, ErrNotAcquired)
						time.Sleep(100 * time.Millisecond)
						require.False(t, m.Exists("k"))
						return
					}
					requireOwner(t, m, k)
					require.NoError(t, k.Release())
				})
			})
		}
	}
}

// The same for an Acquire that may try again: it gets the lock, whatever the
// client does.
func TestLostAcquireReplyWaiting(t *testing.T) {
	for _, again := range []int{-1, 3} {
		networkBubble(t, func(t *testing.T, m *miniredis.Miniredis, n *network) {
			l := newTestLocker(t, n.client(t, retries(again)))
			warm(t, l)
			n.Inject(faultproxy.Rule{Match: faultproxy.Command("SET"), Times: 1, Do: faultproxy.HoldReply()})
			k := hold(t, l, "k")
			requireOwner(t, m, k)
			require.LessOrEqual(t, time.Until(k.ValidUntil()), m.TTL("k"))
			require.NoError(t, k.Release())
		})
	}
}

// An acquisition that was given up and runs at the server later is undone.
func TestLateAcquire(t *testing.T) {
	for _, late := range []time.Duration{0, 10 * time.Millisecond, time.Second, 5 * time.Second} {
		networkBubble(t, func(t *testing.T, m *miniredis.Miniredis, n *network) {
			l := newTestLocker(t, n.client(t, retries(-1)), WithTTL(time.Hour))
			warm(t, l)
			held := n.Inject(faultproxy.Rule{Match: faultproxy.Command("SET"), Times: 1, Do: faultproxy.HoldRequest()})
			_, err := l.Acquire(t.Context(), "k", WithWait(100*time.Millisecond))
			require.ErrorIs(t, err, ErrUnavailable)
			require.NotErrorIs(t, err, context.DeadlineExceeded)
			require.Equal(t, 1, held.Fired())
			time.Sleep(late)
			held.Release()
			time.Sleep(10 * time.Second)
			require.False(t, m.Exists("k"))
			k, err := memLocker(t, m).TryAcquire(t.Context(), "k")
			require.NoError(t, err)
			require.NoError(t, k.Release())
		})
	}
}

// Cancelling at any moment leaves the lock with the caller, or nobody.
func TestCancelledInFlight(t *testing.T) {
	networkBubble(t, func(t *testing.T, m *miniredis.Miniredis, n *network) {
		l := newTestLocker(t, n.client(t), WithTTL(time.Hour))
		warm(t, l)
		n.Jitter(6 * time.Millisecond)
		taken := 0
		for i := range 200 {
			key := fmt.Sprint("k", i%20)
			ctx, cancel := context.WithTimeout(t.Context(), rand.N(12*time.Millisecond))
			k, err := l.Acquire(ctx, key)
			if err == nil {
				taken++
				requireOwner(t, m, k)
				_ = k.Release()
			}
			cancel()
		}
		require.Positive(t, taken)
		require.Less(t, taken, 200)
		time.Sleep(10 * time.Second)
		require.Empty(t, m.Keys())
	})
}

// With a server that does not answer, every call comes back
// within its own bound, although the client waits for 3 s and tries again; and
// nothing is renewed after Release.
func TestHangingServer(t *testing.T) {
	networkBubble(t, func(t *testing.T, m *miniredis.Miniredis, n *network) {
		l := newTestLocker(t, n.client(t, func(o *redis.Options) { o.ReadTimeout = 3 * time.Second }), WithTTL(2*time.Second))
		k, other := hold(t, l, "k"), hold(t, l, "other")
		n.Hang()

		start := time.Now()
		_, err := l.Acquire(t.Context(), "new", WithWait(200*time.Millisecond))
		require.ErrorIs(t, err, ErrUnavailable)
		require.Equal(t, 200*time.Millisecond, time.Since(start))

		ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
		defer cancel()
		err = other.Extend(ctx, 2*time.Second)
		require.ErrorIs(t, err, ErrUnavailable)
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.Equal(t, 300*time.Millisecond, time.Since(start))

		require.ErrorIs(t, k.Release(), ErrUnavailable)
		require.Less(t, time.Since(start), 2*time.Second)
		require.ErrorIs(t, context.Cause(k.Context()), ErrReleased)
		n.Heal()
		for left := m.TTL("k"); left > 0; left = m.TTL("k") {
			time.Sleep(50 * time.Millisecond)
			require.Less(t, m.TTL("k"), left, "nothing renews it")
		}
		require.Less(t, time.Since(start), 3*time.Second)
		start = time.Now()
		require.NotPanics(t, func() { _ = l.Close() })
		require.LessOrEqual(t, time.Since(start), 5*time.Second)
	})
}

// An Acquire that returned an error has no renewal running.
func TestSlowAcquireIsNotRenewed(t *testing.T) {
	networkBubble(t, func(t *testing.T, m *miniredis.Miniredis, n *network) {
		l := newTestLocker(t, n.client(t, retries(-1)), WithTTL(600*time.Millisecond))
		warm(t, l)
		slow := n.Inject(faultproxy.Rule{Match: faultproxy.Any(), Do: faultproxy.Delay(400 * time.Millisecond)})
		_, err := l.TryAcquire(t.Context(), "k")
		require.ErrorIs(t, err, ErrUnavailable)
		time.Sleep(600 * time.Millisecond)
		require.False(t, m.Exists("k"))
		slow.Remove()
		require.NoError(t, hold(t, l, "k").Release())
	})
}

// A grant that comes when its validity has passed is no grant, and is given back before it ends by itself.
func TestGrantedTooLate(t *testing.T) {
	networkBubble(t, func(t *testing.T, m *miniredis.Miniredis, n *network) {
		l := newTestLocker(t, n.client(t))
		warm(t, l)
		n.Inject(faultproxy.Rule{Match: faultproxy.Command("SET"), Do: faultproxy.Delay(900 * time.Millisecond)})
		start := time.Now()
		_, err := l.TryAcquire(t.Context(), "k", WithTTL(time.Second)) // valid for 888 ms
		require.ErrorIs(t, err, ErrUnavailable)
		time.Sleep(time.Until(start.Add(950 * time.Millisecond)))
		require.False(t, m.Exists("k"))
	})
}

// Answers that pass by themselves are tried again by acquire, renewal and
// release; also for those of a cluster.
func TestPassingAnswers(t *testing.T) {
	for _, text := range []string{"BUSY Redis is busy", "LOADING Redis is loading", "CLUSTERDOWN The cluster is down",
		"TRYAGAIN Multiple keys request during rehashing", "MASTERDOWN Link with MASTER is down"} {
		networkBubble(t, func(t *testing.T, m *miniredis.Miniredis, n *network) {
			l := newTestLocker(t, n.client(t, retries(-1)), WithTTL(10*time.Second))
			warm(t, l)
			n.Inject(faultproxy.Rule{Match: faultproxy.Command("SET"), Times: 1, Do: faultproxy.Refuse(text)})
			k, err := l.Acquire(t.Context(), "k")
			require.NoError(t, err, text)
			renewal := n.Inject(faultproxy.Rule{Match: faultproxy.Script(), Times: 1, Do: faultproxy.Refuse(text)})
			time.Sleep(time.Minute)
			require.Equal(t, 1, renewal.Fired())
			require.NoError(t, k.Err())
			_, err = l.Acquire(t.Context(), "k", WithWait(0))
			require.ErrorIs(t, err, ErrNotAcquired)
			n.Inject(faultproxy.Rule{Match: faultproxy.Script(), Times: 1, Do: faultproxy.Refuse(text)})
			require.NoError(t, k.Release(), text)
			require.False(t, m.Exists("k"))
		})
	}
}

// Refusals that do not pass end an Acquire at once, after one command, with
// the server's text.
func TestRefusalsAtOnce(t *testing.T) {
	for _, text := range []string{"NOAUTH Authentication required.", "NOPERM this user has no permissions",
		"ERR unknown command 'set'", "WRONGTYPE Operation against a key"} {
		networkBubble(t, func(t *testing.T, m *miniredis.Miniredis, n *network) {
			l := newTestLocker(t, n.client(t, retries(-1)))
			warm(t, l)
			set := n.Inject(faultproxy.Rule{Match: faultproxy.Command("SET"), Do: faultproxy.Refuse(text)})
			_, err := l.Acquire(t.Context(), "k")
			require.ErrorIs(t, err, ErrUnavailable, text)
			require.ErrorContains(t, err, text)
			require.NotErrorIs(t, err, ErrNotAcquired)
			require.Equal(t, 1, set.Fired(), "no retries")
		})
	}
}

// Garbage in place of replies is an error, never a crash.
func TestGarbage(t *testing.T) {
	networkBubble(t, func(t *testing.T, m *miniredis.Miniredis, n *network) {
		l := newTestLocker(t, n.client(t, retries(-1)), WithTTL(5*time.Second))
		k := hold(t, l, "k")
		for _, raw := range []string{":7\r\n", "*0\r\n", "$3\r\nabc\r\n", "*1\r\n$1\r\nx\r\n", "?what\r\n", "$-1\r\n"} {
			garbage := n.Inject(faultproxy.Rule{Match: faultproxy.Any(), Times: 1, Do: faultproxy.RawInstead([]byte(raw))})
			_, err := l.TryAcquire(t.Context(), "k")
			require.Error(t, err)
			synctest.Wait() // the client may have read enough of what came before
			require.Equal(t, 1, garbage.Fired())
		}
		n.Inject(faultproxy.Rule{Match: faultproxy.Script(), Do: faultproxy.RawInstead([]byte("*0\r\n"))})
		<-k.Context().Done()
		require.ErrorIs(t, k.Err(), ErrLost)
		require.Error(t, k.Release())
	})
}

// A holder that is cut off is told before anybody else gets in.
func TestCutOffHolderIsToldFirst(t *testing.T) {
	for _, ttl := range []time.Duration{20 * time.Millisecond, 500 * time.Millisecond, 30 * time.Second} {
		networkBubble(t, func(t *testing.T, m *miniredis.Miniredis, n *network) {
			waiter := memLocker(t, m, WithTTL(ttl))
			for range 5 {
				k := hold(t, newTestLocker(t, n.client(t, retries(-1)), WithTTL(ttl)), "k")
				told := make(chan time.Time, 1)
				context.AfterFunc(k.Context(), func() { told <- time.Now() })
				time.Sleep(rand.N(ttl))
				n.Hang()
				got := hold(t, waiter, "k")
				require.Error(t, k.Err())
				require.True(t, (<-told).Before(time.Now()))
				require.ErrorIs(t, context.Cause(k.Context()), ErrLost)
				require.NoError(t, got.Release())
				n.Heal()
			}
		})
	}
}

// A hundred waiters of one process put no more load on the server than one.
func TestWaitersDoNotLoadTheServer(t *testing.T) {
	networkBubble(t, func(t *testing.T, m *miniredis.Miniredis, n *network) {
		l := newTestLocker(t, n.client(t))
		k := hold(t, l, "k")
		asked := func() int { return n.CountMatch(faultproxy.Command("SET")) + n.CountMatch(faultproxy.Script()) }
		before := asked()
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
		defer cancel()
		together(100, func(int) {
			_, err := l.Acquire(ctx, "k")
			require.ErrorIs(t, err, ErrNotAcquired)
			require.ErrorIs(t, err, context.DeadlineExceeded)
			var held *HeldError
			require.ErrorAs(t, err, &held)
			require.NotEmpty(t, held.Holder)
		})
		require.Less(t, asked()-before, 350, "at most one attempt each, and the calls that keep their places")
		require.NoError(t, k.Release())
	})
}
