package holdfast

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast/internal/redistest"
)

// People have alerts on the server's error counters.
func TestNormalUseCountsNoErrors(t *testing.T) {
	redistest.NeedVersion(t, 6, 2)
	s := parallelServer(t)
	ctx, l := t.Context(), newTestLocker(t, s.Client(), WithTTL(time.Hour))
	hold(t, l, "held")
	hold(t, l, "full", WithLimit(1))
	tick := ForTick(time.Now())
	require.NoError(t, l.Do(ctx, "job", noWork, tick))
	use := func() {
		tryAcquire(ctx, l, "held").fails(t, ErrNotAcquired)
		tryAcquire(ctx, l, "full", WithLimit(1)).fails(t, ErrNotAcquired)
		require.ErrorIs(t, l.Do(ctx, "job", noWork, tick), ErrNotAcquired)
		for _, key := range []string{"held", "free"} {
			_, err := l.redis.Holder(ctx, key)
			require.NoError(t, err)
		}
	}
	use() // the server learns the scripts
	s.ResetStats()
	use()
	require.Contains(t, s.Admin().Info(ctx, "stats").Val(), "total_error_replies:0\r\n")
	require.Zero(t, s.Admin().Exists(ctx, "free").Val())
	require.Greater(t, s.Admin().PTTL(ctx, "held").Val(), 50*time.Minute)
}
