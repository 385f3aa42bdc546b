package tests

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/alicebob/miniredis/v2"
	"github.com/stretchr/testify/require"

	. "github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/internal/faultproxy"
)

// backlogFor lets n flows wait for key, each with a lock of its own in hand. They begin at different times within a second.
func backlogFor(t *testing.T, l *Locker, key string, n int) {
	for i := range n {
		acquiring(hold(t, l, fmt.Sprint("own", i)).Context(), l, key)
		time.Sleep(time.Second / time.Duration(n))
	}
}

func TestChecksOfABacklogShareReadsAndRarelyWrite(t *testing.T) {
	networkBubble(t, func(t *testing.T, m *miniredis.Miniredis, n *network) {
		const waiters, seconds = 40, 20
		hold(t, memLocker(t, m), "busy")
		backlogFor(t, newTestLocker(t, n.client(t)), "busy", waiters)
		time.Sleep(2 * time.Second)
		var reads, notes atomic.Int32
		n.Inject(faultproxy.Rule{Do: faultproxy.Hang(), Match: func(cmd []string) bool {
			switch {
			case len(cmd) == 2 && cmd[1] == "{busy}:waits":
				reads.Add(1)
			case len(cmd) > 3 && cmd[3] == "{own0}:waits":
				notes.Add(1)
			}
			return false
		}})
		time.Sleep(seconds * time.Second)
		requireBetween(t, reads.Load(), seconds, 10*seconds)
		requireBetween(t, notes.Load(), 1, 2)
		require.True(t, m.Exists("{own0}:waits"))
	})
}

// The youngest flow has long waited in a backlog when an older one completes the cycle.
func TestOldWaiterOfABacklogYieldsSoon(t *testing.T) {
	for _, age := range []time.Duration{2030 * time.Millisecond, 9990 * time.Millisecond, 25250 * time.Millisecond} {
		bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
			older, younger := memLocker(t, m), memLocker(t, m)
			a := hold(t, older, "a")
			time.Sleep(time.Millisecond)
			victim := acquiring(hold(t, younger, "b").Context(), younger, "a")
			backlogFor(t, younger, "a", 20)
			time.Sleep(age - time.Second)
			acquiring(a.Context(), older, "b")
			got := <-victim
			require.ErrorIs(t, got.err, ErrDeadlock)
			requireBetween(t, got.took, age, age+2200*time.Millisecond)
		})
	}
}

// The holder of b dies while it waits for a, and others keep that queue. The holder of a then waits for b, which will expire.
func TestRecordOfAKilledWaiterIsNoDeadlock(t *testing.T) {
	for _, after := range []time.Duration{2 * time.Second, 6 * time.Second} {
		networkBubble(t, func(t *testing.T, m *miniredis.Miniredis, n *network) {
			l, dying := memLocker(t, m), newTestLocker(t, n.client(t))
			b := hold(t, dying, "b")
			time.Sleep(time.Millisecond)
			a := hold(t, l, "a")
			acquiring(b.Context(), dying, "a")
			acquiring(t.Context(), l, "a")
			time.Sleep(2200 * time.Millisecond)
			n.Inject(faultproxy.Rule{Match: faultproxy.Any(), Do: faultproxy.Hang()})
			time.Sleep(after)
			require.NoError(t, acquire(a.Context(), l, "b").err)
		})
	}
}

// The records of a wait are rarely written, but they return soon enough if the server has dropped them.
func TestDeadlockIsFoundAfterItsRecordsWereEvicted(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		older, younger := memLocker(t, m), memLocker(t, m)
		a := hold(t, older, "a")
		time.Sleep(time.Millisecond)
		b := hold(t, younger, "b")
		acquiring(a.Context(), older, "b")
		time.Sleep(1500 * time.Millisecond)
		require.True(t, m.Del("{a}:waits"))
		got := acquire(b.Context(), younger, "a")
		require.ErrorIs(t, got.err, ErrDeadlock)
		require.LessOrEqual(t, got.took, 12*time.Second)
	})
}

// A flow that has detached a lock no longer holds it, although the key keeps its value.
func TestRecordOfADetachedLockGoes(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		l := memLocker(t, m)
		hold(t, l, "busy")
		all, err := l.AcquireAll(t.Context(), []string{"a", "b"})
		require.NoError(t, err)
		defer func() { _ = all.Release() }()
		acquiring(context.WithoutCancel(all.Context()), l, "busy")
		time.Sleep(1500 * time.Millisecond)
		require.True(t, m.Exists("{b}:waits"))
		require.NoError(t, all.Lock("b").Detach())
		time.Sleep(time.Second)
		require.False(t, m.Exists("{b}:waits"))
		require.True(t, m.Exists("{a}:waits"))
	})
}
