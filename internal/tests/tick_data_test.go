package tests

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/alicebob/miniredis/v2"
	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"

	. "github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/internal/identity"
	"github.com/holdfast-go/holdfast/internal/memredis"
	"github.com/holdfast-go/holdfast/redlock"
)

// A job with EachTick never locks its own key, so it may have the name of the data that it rebuilds.
func TestJobsWithTheNamesOfData(t *testing.T) {
	requireListed := func(t *testing.T, l *Locker, servers ...*miniredis.Miniredis) {
		for _, m := range servers {
			m.HSet("leaderboard", "Ada", "1")
			_, err := m.Push("mails", "Ada")
			require.NoError(t, err)
			require.NoError(t, m.Set("report", "the text of the report"))
			require.NoError(t, m.Set("report:tick:2000-01-01T05:00:00Z", "a note"))
			require.NoError(t, m.Set("visits", "7"))
			m.SetTTL("visits", time.Hour)
		}
		keys := []string{"backup", "leaderboard", "mails", "report", "visits"}
		for _, key := range keys {
			require.NoError(t, l.Do(t.Context(), key, func(ctx context.Context) error {
				jobs, err := l.Jobs(ctx, key)
				require.NoError(t, err)
				require.Equal(t, identity.Holder(LockFrom(ctx).Owner()), jobs[0].Holder, "the data hides who runs the job")
				return nil
			}, EachTick(time.Hour)))
		}
		jobs, err := l.Jobs(t.Context())
		require.NoError(t, err)
		require.Len(t, jobs, len(keys))
		for i, job := range jobs {
			require.Equal(t, keys[i], job.Key)
			require.NotZero(t, job.LastTick)
			require.Empty(t, job.Holder)
		}
	}
	t.Run("one Redis", func(t *testing.T) {
		bubble(t, func(t *testing.T, m *miniredis.Miniredis) { requireListed(t, memLocker(t, m), m) })
	})
	t.Run("majority", func(t *testing.T) {
		bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
			servers := []*miniredis.Miniredis{m, memredis.NewMiniredis(t), memredis.NewMiniredis(t)}
			var clients []redis.UniversalClient
			for i, m := range servers {
				clients = append(clients, memClient(t, m, func(o *redis.Options) { o.Addr = fmt.Sprint("127.0.0.1:", i+1) }))
			}
			l, err := redlock.New(clients, quiet(), redlock.WithDurableInstances())
			require.NoError(t, err)
			requireListed(t, closeAtEnd(t, l), servers...)
		})
	})
}
