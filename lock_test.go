package holdfast

import (
	"testing"
	"time"

	"github.com/alicebob/miniredis/v2"
	"github.com/stretchr/testify/require"
)

func TestHoldAndRelease(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		l := memLocker(t, m, WithTTL(3*time.Second))
		k := hold(t, l, "a")
		staysHeld(t, 5*time.Minute, k) // the watchdog renews
		tryAcquire(t.Context(), l, "a").fails(t, ErrNotAcquired)
		require.NoError(t, k.Release())
		require.False(t, m.Exists("a"))
		require.ErrorIs(t, k.Err(), ErrReleased)
		require.ErrorIs(t, k.Release(), ErrNotHeld)
	})
}
