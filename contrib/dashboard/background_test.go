package dashboard

import (
	"context"
	"io"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func TestSlowCallsAreRareAndDoNotDelayReadings(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const took = 3 * time.Second
		calls := 0
		b := background[int]{call: func(context.Context) (int, error) {
			time.Sleep(took)
			calls++
			return calls, nil
		}}
		start := time.Now()
		require.ErrorIs(t, b.get().err, errPending)
		require.Equal(t, backgroundWait, time.Since(start))

		for range backgroundRestFactor {
			time.Sleep(took)
			require.Equal(t, 1, b.get().value)
		}
		time.Sleep(took)
		require.Equal(t, 1, b.get().value, "while the next call is in flight")

		time.Sleep(time.Hour)
		require.ErrorIs(t, b.get().err, errPending, "an old outcome is not shown as current")
		time.Sleep(took)
		require.Equal(t, 3, b.get().value)
	})
}

func TestWhenCallsAreRepeated(t *testing.T) {
	for name, c := range map[string]struct {
		call func(context.Context) (bool, error)
		want time.Duration
	}{
		"good":      {func(context.Context) (bool, error) { return false, nil }, time.Minute},
		"bad":       {func(context.Context) (bool, error) { return true, nil }, maxRetryAfter},
		"failed":    {func(context.Context) (bool, error) { return false, io.EOF }, maxRetryAfter},
		"timed out": {func(ctx context.Context) (bool, error) { <-ctx.Done(); return false, ctx.Err() }, backgroundRestFactor * backgroundTimeout},
	} {
		synctest.Test(t, func(t *testing.T) {
			b := background[bool]{call: c.call, every: time.Minute, bad: func(bad bool) bool { return bad }}
			got := b.run()
			require.Equal(t, c.want, got.due.Sub(got.at), name)
		})
	}
}
