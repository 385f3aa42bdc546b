package holdfast

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/alicebob/miniredis/v2"
	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// Replicas whose timers began at different moments run each tick once, and none waits.
func TestEachTickRunsOnce(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		var runs atomic.Int32
		together(50, func(i int) {
			l := memLocker(t, m)
			time.Sleep(50*time.Second + time.Duration(i%5)*5*time.Second)
			for range 3 {
				start := time.Now()
				err := l.Do(t.Context(), "job", func(context.Context) error { runs.Add(1); time.Sleep(7 * time.Second); return nil }, EachTick(time.Minute))
				if err != nil {
					assert.ErrorIs(t, err, ErrNotAcquired)
					assert.Zero(t, time.Since(start))
				}
				time.Sleep(time.Minute - time.Since(start))
			}
		})
		require.EqualValues(t, 3, runs.Load())
		time.Sleep(tickMemory)
		require.Empty(t, m.Keys())
	})
}

// A success between a replica's first look and its grant is seen.
func TestTickThatSucceedsMeanwhile(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		planned := ForTick(time.Now())
		slow := intercepted(t, m, func(ctx context.Context, cmd redis.Cmder, next redis.ProcessHook) error {
			if cmd.Name() == "set" {
				assert.NoError(t, memLocker(t, m).Do(ctx, "job", noWork, planned))
			}
			return next(ctx, cmd)
		})
		require.ErrorIs(t, slow.Do(t.Context(), "job", func(context.Context) error { return errDead }, planned), ErrNotAcquired)
	})
}

// The success of a replica that has lost its server is not recorded. It is told so, and a later one runs the tick.
func TestTickOfAReplicaThatIsCutOff(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		c, other, planned := memClient(t, m), memLocker(t, m), ForTick(time.Now())
		err := newTestLocker(t, c).Do(t.Context(), "job", func(context.Context) error { return c.Close() }, planned)
		requireError(t, err, ErrUnavailable, "may run again")
		require.ErrorIs(t, other.Do(t.Context(), "job", noWork, planned), ErrNotAcquired)
		time.Sleep(defaultTTL)
		require.NoError(t, other.Do(t.Context(), "job", noWork, planned))
	})
}
