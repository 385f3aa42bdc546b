package tests

import (
	"testing"
	"time"

	"github.com/alicebob/miniredis/v2"
	"github.com/stretchr/testify/require"

	. "github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/internal/faultproxy"
)

// A flow has one of two permits, and waits for the other one. That expires just after the process of the first waiter has died.
func TestNoDeadlockWhileAPermitIsFree(t *testing.T) {
	const minHold = 2 * time.Second
	renew := func(own *Lock) { _ = own.Extend(own.Context(), time.Minute) }
	for name, c := range map[string]struct {
		meanwhile func(own *Lock)
		opts      []Option
	}{
		"the expired holder is still listed":     {meanwhile: func(*Lock) {}},
		"a renewal has removed it":               {meanwhile: renew},
		"a renewal has removed it, WithoutQueue": {meanwhile: renew, opts: []Option{WithoutQueue()}},
	} {
		t.Run(name, func(t *testing.T) {
			for range 10 { // A heartbeat, which has jitter, may come before the next check.
				networkBubble(t, func(t *testing.T, m *miniredis.Miniredis, n *network) {
					l := memLocker(t, m, append(c.opts, WithDeadlockAfter(50*time.Millisecond), WithLimit(2))...)
					dying := newTestLocker(t, n.client(t), append(c.opts, WithLimit(2))...)
					own := hold(t, l, "api")
					releaseHeld(t, hold(t, l, "api", WithMinHold(minHold)))
					acquiring(t.Context(), dying, "api")
					time.AfterFunc(minHold-300*time.Millisecond, func() { n.Inject(faultproxy.Rule{Match: faultproxy.Any(), Do: faultproxy.Hang()}) })
					time.AfterFunc(minHold+time.Millisecond, func() { c.meanwhile(own) })
					listed := inBackground(func() [][]DeadlockWait {
						time.Sleep(minHold + 2*time.Millisecond)
						return deadlocksOf(t, l)
					})
					time.Sleep(time.Millisecond)
					got, cycles := acquire(own.Context(), l, "api"), <-listed
					require.NoError(t, got.err)
					require.Empty(t, cycles)
				})
			}
		})
	}
}

// A free permit does not end a deadlock if the first waiter needs two.
func TestDeadlockWithTooFewFreePermits(t *testing.T) {
	for name, opts := range map[string][]Option{"in the queue": nil, "WithoutQueue": {WithoutQueue()}} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
				l := memLocker(t, m, WithDeadlockAfter(deadlockAfter), WithWait(time.Minute))
				two := append(opts, WithLimit(3), WithPlaces(2))
				pool := hold(t, l, "pool", two...)
				time.Sleep(time.Millisecond)
				row := hold(t, l, "row")
				acquiring(pool.Context(), l, "row")
				got := acquire(row.Context(), l, "pool", two...)
				require.ErrorIs(t, got.err, ErrDeadlock)
				require.LessOrEqual(t, got.took, 2*deadlockAfter)
			})
		})
	}
}
