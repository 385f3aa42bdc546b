package holdfast

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/alicebob/miniredis/v2"
	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast/internal/faultproxy"
)

// A process with a stable name that was killed frees, when it is back, what it has left, and
// nothing of others; while it lives nobody else does.
func TestReleaseHolder(t *testing.T) {
	networkBubble(t, func(t *testing.T, m *miniredis.Miniredis, n *network) {
		pod := func(client redis.UniversalClient) *Locker {
			return newTestLocker(t, client, WithHolder("pod-0"), WithTTL(time.Hour))
		}
		other := memLocker(t, m, WithHolder("pod-10"))
		kept := hold(t, other, "other")
		first := pod(n.client(t))
		requireFrees(t, 0, first.ReleaseHolder, "pod-0")
		held(t, first, 3)
		time.Sleep(time.Minute)
		_, err := memLocker(t, m, WithHolder("pod-0")).ReleaseHolder(t.Context(), "pod-0")
		requireError(t, err, ErrNotAcquired, "in use")
		require.True(t, m.Exists("k0"))

		n.Down() // it is killed
		start, second := time.Now(), pod(memClient(t, m))
		requireFrees(t, 3, second.ReleaseHolder, "pod-0")
		require.LessOrEqual(t, time.Since(start), holderTTL+slack, "and not after an hour")
		require.NoError(t, kept.Err())

		held(t, second, 3)
		requireFrees(t, 3, other.BreakHolder, "pod-0")
		requireFrees(t, 0, other.BreakHolder, "pod-10") // its own
		require.NoError(t, kept.Err())
	})
}

// requireFrees asserts that ReleaseHolder or BreakHolder frees so many locks of a holder.
func requireFrees(t *testing.T, want int, free func(context.Context, string) (int, error), holder string) {
	t.Helper()
	freed, err := free(t.Context(), holder)
	require.NoError(t, err)
	require.Equal(t, want, freed)
}

// Locks of the Locker that breaks those of its own name stay, also one whose grant is on its way:
// else two would believe to have it.
func TestBreakHolderWhileAcquiring(t *testing.T) {
	networkBubble(t, func(t *testing.T, m *miniredis.Miniredis, n *network) {
		l := newTestLocker(t, n.client(t), WithHolder("pod"))
		require.NoError(t, hold(t, l, "first").Release())
		left := hold(t, memLocker(t, m, WithHolder("pod")), "left")
		late := n.onNext(isSet, faultproxy.HoldReply())
		got := acquiring(t.Context(), l, "k")
		synctest.Wait()
		requireFrees(t, 1, l.BreakHolder, "pod")
		late.Release()
		k := granted(t, got, patience)
		requireOwner(t, m, k)
		require.NoError(t, k.Release())
		require.ErrorIs(t, left.Release(), ErrLost)
		l.mu.Lock()
		defer l.mu.Unlock()
		require.Empty(t, l.acquiring.All())
	})
}

// Several goroutines of one process may take its name at once.
func TestReleaseHolderAtOnce(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		l := memLocker(t, m, WithHolder("pod"))
		together(4, func(int) {
			requireFrees(t, 0, l.ReleaseHolder, "pod")
		})
	})
}

// What the former process has released, or left to another, is not its own any more: a key that stays for
// WithMinHold keeps the job from a second run, and a detached lock is kept for Attach.
func TestReleaseHolderLeavesWhatWasGivenUp(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		before := memLocker(t, m, WithHolder("pod"))
		require.NoError(t, hold(t, before, "tick", WithMinHold(time.Hour)).Release())
		left := hold(t, before, "left")
		require.NoError(t, left.Detach())
		hold(t, before, "held")
		l := memLocker(t, m, WithHolder("pod"))
		requireFrees(t, 1, l.ReleaseHolder, "pod")
		tryAcquire(t.Context(), l, "tick").fails(t, ErrNotAcquired)
		k := attach(t.Context(), l, "left", left.Owner()).lock(t)
		require.NoError(t, k.Release())
	})
}

// A name stays in use until Close, also when the server has forgotten it.
func TestHolderIsRegained(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		l := memLocker(t, m, WithHolder("pod"))
		requireFrees(t, 0, l.ReleaseHolder, "pod")
		for range 2 {
			m.FlushAll()
			time.Sleep(holderTTL)
			require.Equal(t, []string{holderKey + "pod"}, m.Keys())
		}
		require.NoError(t, l.Close())
		require.Empty(t, m.Keys())
		require.Zero(t, l.group.Running())
	})
}

// Its own name is no lock of anybody's, may be taken again, and is free after Close.
func TestReleaseHolderAgain(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		l := memLocker(t, m, WithHolder("job"))
		for range 2 {
			requireFrees(t, 0, l.ReleaseHolder, "job")
		}
		for range l.List(t.Context(), "*job*") {
			t.Error("the name is no lock of anybody's")
		}
		require.NoError(t, l.Close())
		require.Empty(t, m.Keys())

		other := memLocker(t, m)
		for _, name := range []string{"", "a/b"} {
			_, err := other.ReleaseHolder(t.Context(), name)
			require.ErrorIs(t, err, ErrInvalid)
		}
		_, err := other.ReleaseHolder(cancelledAfter(t, 0), "x")
		require.ErrorIs(t, err, context.Canceled)
	})
}

// A successor with the same name frees nothing while a holder has its margin.
func TestCloseKeepsTheNameForTheMargin(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		l := memLocker(t, m, WithHolder("pod"), WithTTL(time.Minute), WithMargin(20*time.Second))
		requireFrees(t, 0, l.ReleaseHolder, "pod")
		hold(t, l, "k")
		require.ErrorContains(t, l.Close(), "WithMargin")
		_, err := memLocker(t, m, WithHolder("pod")).ReleaseHolder(t.Context(), "pod")
		require.ErrorIs(t, err, ErrNotAcquired)
		require.True(t, m.Exists("k"))
	})
}
