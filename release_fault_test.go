package holdfast

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/alicebob/miniredis/v2"
	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast/internal/faultproxy"
	"github.com/holdfast-go/holdfast/internal/redis/keyspace"
	"github.com/holdfast-go/holdfast/internal/redistest"
	"github.com/holdfast-go/holdfast/store/clock"
)

// A Release without an answer can be called again, and the retry of an
// old one never deletes a newer lock.
func TestReleaseAgain(t *testing.T) {
	topologyBubbles(t, func(t *testing.T, m *miniredis.Miniredis, n *network) {
		l := newTestLocker(t, n.topologyClient(t, retries(-1)), WithTTL(10*time.Second))
		k := hold(t, l, "k")
		n.Down()
		require.ErrorIs(t, k.Release(), ErrUnavailable)
		require.NoError(t, n.Up())
		time.Sleep(2 * time.Second) // the client looks for the server once a second
		require.NoError(t, k.Release())
		require.False(t, m.Exists("k"))
		require.ErrorIs(t, k.Release(), ErrNotHeld)

		first := hold(t, l, "k")
		lost := n.onNext(isScript, faultproxy.HoldReply())
		require.NoError(t, first.Release(), "absent counts as released when an earlier try may have deleted it")
		require.Equal(t, 1, lost.Fired())
		second := hold(t, l, "k")
		require.ErrorIs(t, first.Release(), ErrNotHeld)
		requireOwner(t, m, second)
		require.NoError(t, second.Release())
	})
}

// A server that refuses the release: its text is there, the key too, and a
// later Release works.
func TestReleaseRefused(t *testing.T) {
	topologyBubbles(t, func(t *testing.T, m *miniredis.Miniredis, n *network) {
		k := hold(t, newTestLocker(t, n.topologyClient(t)), "k")
		n.onNext(isScript, faultproxy.Refuse("NOPERM no right"))
		requireError(t, k.Release(), ErrUnavailable, "NOPERM")
		require.True(t, m.Exists("k"))
		require.NoError(t, k.Release())
	})
}

// No renewal starts once Release has begun, not even one that was due before.
func TestNoRenewalStartsAfterRelease(t *testing.T) {
	fakeBubble(t, func(t *testing.T, s *fakeStore) {
		l := fakeLocker(t, s, WithTTL(3*time.Second))
		k := hold(t, l, "k")
		l.mu.Lock() // the watchdog has taken the lock into a batch, and sends it when it gets to run
		batches := l.takeDue(clock.Now().Add(time.Second))
		l.mu.Unlock()
		require.Len(t, batches, 1)
		s.inject("release", failWith(errDead))
		require.ErrorIs(t, k.Release(), ErrUnavailable)
		l.renewAll(batches[0])
		require.Zero(t, s.count("renew"))
	})
}

// Renewal is off from the moment Release is called, whatever comes of it.
func TestNoRenewalAfterRelease(t *testing.T) {
	fakeBubble(t, func(t *testing.T, s *fakeStore) {
		s.inject("release", newGate(t).holdAndFail)
		l := fakeLocker(t, s, WithTTL(2*time.Second))
		k := hold(t, l, "k")
		time.Sleep(3 * time.Second)
		n, left, start := s.count("renew"), s.server.left("k"), time.Now()
		released := inBackground(k.Release)
		for s.server.left("k") > 0 {
			time.Sleep(50 * time.Millisecond)
			require.LessOrEqual(t, s.server.left("k"), left)
			left = s.server.left("k")
		}
		require.LessOrEqual(t, time.Since(start), 2*time.Second)
		require.ErrorIs(t, <-released, ErrUnavailable)
		require.Equal(t, n, s.count("renew"))
		require.ErrorIs(t, k.Err(), ErrReleased)
	})
}

// A renewal in flight that finds the key deleted by Release reports nothing.
func TestRenewalMeetsRelease(t *testing.T) {
	fakeBubble(t, func(t *testing.T, s *fakeStore) {
		s.inject("renew", delayRequest(300*time.Microsecond))
		var lost atomic.Int32
		l := fakeLocker(t, s, WithTTL(time.Second), WithRenewEvery(time.Millisecond),
			WithObserver(Observer{Lost: func(string, error) { lost.Add(1) }}))
		for i := range 1000 {
			k := hold(t, l, "k")
			time.Sleep(time.Duration(i%40) * 50 * time.Microsecond)
			require.NoError(t, k.Release())
			require.ErrorIs(t, context.Cause(k.Context()), ErrReleased)
		}
		time.Sleep(time.Second)
		require.Zero(t, lost.Load())
	})
}

// Release whose reply is lost, and which the client then sends again by itself, is
// no loss: nobody else can have had the lock.
func TestReleaseRepeatedByClient(t *testing.T) {
	topologyBubbles(t, func(t *testing.T, m *miniredis.Miniredis, n *network) {
		var lost int
		l := newTestLocker(t, n.topologyClient(t), WithObserver(Observer{Lost: func(string, error) { lost++ }}))
		k := hold(t, l, "k")
		n.onNext(isScript, faultproxy.DropReplyAndClose())
		require.NoError(t, k.Release())
		require.Zero(t, lost)
	})
}

// A renewal that the client would send again is called back when its lock is
// released, whatever comes of the release.
func TestReleaseCancelsARenewal(t *testing.T) {
	topologyBubbles(t, func(t *testing.T, m *miniredis.Miniredis, n *network) {
		l := newTestLocker(t, n.topologyClient(t, func(o *redis.Options) { o.ReadTimeout = 500 * time.Millisecond }), WithTTL(6*time.Second))
		k := hold(t, l, "k")
		hung := n.onNext(isScript, faultproxy.Hang())
		time.Sleep(2100 * time.Millisecond)
		require.Equal(t, 1, hung.Fired())
		n.onNext(isScript, faultproxy.Refuse("NOPERM no right"))
		require.ErrorIs(t, k.Release(), ErrUnavailable)
		for left := m.TTL("k"); left > 0; left = m.TTL("k") {
			time.Sleep(50 * time.Millisecond)
			require.Less(t, m.TTL("k"), left)
		}
	})
}

// A Release that got no answer is made up for in the background, and a second one
// learns of it.
func TestReleaseIsRetriedInTheBackground(t *testing.T) {
	topologyBubbles(t, func(t *testing.T, m *miniredis.Miniredis, n *network) {
		k := hold(t, newTestLocker(t, n.topologyClient(t, retries(-1)), WithTTL(10*time.Second)), "k")
		n.Hang()
		require.ErrorIs(t, k.Release(), ErrUnavailable)
		n.Heal()
		time.Sleep(2 * time.Second)
		require.False(t, m.Exists("k"))
		require.NoError(t, k.Release())
		require.ErrorIs(t, k.Release(), ErrNotHeld)
	})
}

// A Release that met a refusal, or a redirect, and then finds the key gone, tells of
// the loss: what was refused has not run, so it cannot have been our own deletion.
func TestRefusedReleaseHidesNoLoss(t *testing.T) {
	for _, text := range []string{"LOADING Redis is loading", "READONLY You can't write against a read only replica."} {
		topologyBubbles(t, func(t *testing.T, m *miniredis.Miniredis, n *network) {
			k := hold(t, newTestLocker(t, n.topologyClient(t)), "k")
			m.Del("k")
			n.onNext(isScript, faultproxy.Refuse(text))
			require.ErrorIs(t, k.Release(), ErrLost)
		})
	}
	t.Run("redirect", func(t *testing.T) {
		t.Parallel()
		set := redistest.StartCluster(t, 2)
		k := hold(t, newTestLocker(t, set.Client(), WithTTL(time.Hour)), "k")
		slot := keyspace.Slot("k")
		home := set.SlotOwner(slot)
		require.NoError(t, set.Nodes[home].Admin().Del(t.Context(), "k").Err())
		set.MoveSlot(slot, 1-home)
		require.ErrorIs(t, k.Release(), ErrLost)
	})
}

// Whatever comes of it, Release leaves no goroutine behind, as the bubble proves, and a
// Locker that is not used has none.
func TestNoGoroutineIsLeft(t *testing.T) {
	topologyBubbles(t, func(t *testing.T, m *miniredis.Miniredis, n *network) {
		l := n.warmLocker(t, -1, WithTTL(5*time.Second))
		for i := range 100 {
			key := fmt.Sprint("k", i)
			k := hold(t, l, key)
			switch i % 4 {
			case 1:
				m.Del(key)
			case 2:
				require.NoError(t, m.Set(key, "x/1"))
			case 3:
				n.onNext(isScript, faultproxy.Cut())
			}
			err := k.Release()
			if i%4 == 1 || i%4 == 2 {
				require.ErrorIs(t, err, ErrLost)
			} else {
				require.NoError(t, err)
			}
		}
		idleSoon(t, l)
	})
}

// A release whose first try never reached a server is told that the lock is somebody
// else's.
func TestReleaseThatWasNotSent(t *testing.T) {
	topologyBubbles(t, func(t *testing.T, m *miniredis.Miniredis, n *network) {
		l := newTestLocker(t, n.topologyClient(t, retries(-1)))
		k := hold(t, l, "k")
		n.Down()
		tryAcquire(t.Context(), l, "other").fails(t, ErrUnavailable) // else it would go out on a connection that is broken
		// As in a failover to a server without the lock: somebody else takes it.
		m.FlushAll()
		other := hold(t, memLocker(t, m), "k")
		got := inBackground(k.Release) // ends with its limit
		time.Sleep(time.Second)
		require.NoError(t, n.Up())
		require.ErrorIs(t, <-got, ErrLost)
		require.NoError(t, other.Err())
	})
}
