package holdfast

import (
	"context"
	"testing"
	"time"

	"github.com/alicebob/miniredis/v2"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast/internal/redistest"
)

func TestAnnouncementOutlastsExtend(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		l := memLocker(t, m)
		require.NoError(t, l.Lead(t.Context(), "k", func(ctx context.Context) error {
			require.NoError(t, LockFrom(ctx).Extend(ctx, time.Hour))
			time.Sleep(2 * defaultTTL)
			leader, err := l.Leader(ctx, "k")
			require.Equal(t, "here", leader.Announcement)
			return err
		}, WithAnnounce("here")))
	})
}

func TestLabelsOutlastShare(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		l, labels := memLocker(t, m), map[string]string{"a": "b"}
		require.NoError(t, hold(t, l, "k", WithLabels(labels)).Share(t.Context()))
		time.Sleep(time.Second)
		info := infoOf(t, l, "k")
		require.Equal(t, labels, info.Labels)
	})
}

func TestDescriptionIsRenewedOnAFullServer(t *testing.T) {
	t.Parallel()
	s, ctx := redistest.Start(t), t.Context()
	hold(t, renewingLocker(t, s.Client()), "k", WithInspect())
	require.NoError(t, s.Admin().ConfigSet(ctx, "maxmemory", "1").Err())
	require.NoError(t, s.Admin().Expire(ctx, "{k}:about", 10*time.Minute).Err())
	redistest.Eventually(t, patience, "a renewal", func() bool { return s.Admin().TTL(ctx, "{k}:about").Val() > 10*time.Minute })
}
