package tests

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/alicebob/miniredis/v2"
	"github.com/stretchr/testify/require"
)

// On a busy key the tickets are ahead of the clock, so each is made from the one before. That one may have the mark of a
// waiter that is rejoining after a stall, to which a release hands nothing.
func TestWaiterBehindOneThatRejoinsIsHandedTheLock(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		l := memLocker(t, m)
		k := hold(t, l, "k")
		first := acquiring(t.Context(), l, "k")
		time.Sleep(100 * time.Millisecond)

		const rejoining = 0.5
		_, err := m.ZAdd("{k}:queue", float64(time.Now().Add(time.Minute).UnixMilli())+rejoining, "rejoining")
		require.NoError(t, err)
		newcomer := acquiring(t.Context(), l, "k")
		synctest.Wait()

		passThrough(t, k, time.Millisecond, first, newcomer)
	})
}
