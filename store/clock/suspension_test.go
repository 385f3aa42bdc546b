package clock

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// This test changes the package's variables, so it must not run in parallel.
func TestSuspensionCounts(t *testing.T) {
	const suspension = 24 * time.Hour
	realBoot, realAsleep := baseBoot, asleep.Load()
	t.Cleanup(func() {
		baseBoot = realBoot
		asleep.Store(realAsleep)
	})

	before := Now()
	baseBoot -= suspension // The boot clock has advanced, and the monotonic clock has not.
	require.Greater(t, Now().Sub(before), suspension/2)
	require.Greater(t, Early().Sub(before), suspension/2, "Early includes a suspension that Now has seen")
}
