package redistest

import (
	"errors"
	"os"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// testClock returns a Clock, or skips t where there can be none.
func testClock(t *testing.T) *Clock {
	t.Helper()
	Need(t)
	c, err := NewClock(t)
	if errors.Is(err, ErrNoClock) && os.Getenv("HOLDFAST_REQUIRE_REDIS") != "1" {
		t.Skip(err)
	}
	require.NoError(t, err)
	return c
}

// Keys end by the server's clock: a step ends them early, and so does a clock that is fast.
func TestClock(t *testing.T) {
	t.Parallel()
	c := testClock(t)
	s := Start(t, WithClock(c))
	ahead := func() time.Duration { return value(t, s.Admin().Time(t.Context())).Sub(time.Now()) } //nolint:staticcheck // its clock, not ours, is asked
	if d := ahead(); d > time.Minute || d < -time.Minute {
		t.Fatalf("it begins %v ahead", d)
	}
	value(t, s.Admin().Set(t.Context(), "k", 1, time.Hour))
	require.NoError(t, c.Step(59*time.Minute))
	require.EqualValues(t, 59*time.Minute, ahead().Round(time.Minute))
	require.EqualValues(t, 1, value(t, s.Admin().Exists(t.Context(), "k")))
	require.NoError(t, c.Step(time.Minute+time.Second))
	require.EqualValues(t, 0, value(t, s.Admin().Exists(t.Context(), "k")))

	require.NoError(t, errors.Join(c.Step(-time.Hour), c.Rate(1000)))
	start := time.Now()
	value(t, s.Admin().Set(t.Context(), "k", 1, time.Minute))
	Eventually(t, patience, "the key has ended", func() bool {
		return value(t, s.Admin().Exists(t.Context(), "k")) == 0
	})
	if d := time.Since(start); d < 50*time.Millisecond {
		t.Fatalf("it has ended after %v", d)
	}
}
