package otelholdfast_test

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/contrib/otelholdfast"
)

func (s service) runJob(key string, result error) {
	err := s.Do(s.t.Context(), key, func(context.Context) error { return result }, holdfast.EachTick(time.Hour))
	require.ErrorIs(s.t, err, result)
}

// runMixed runs healthy and failing jobs and elections, and checks their series by name.
func (s service) runMixed() {
	s.runJob("cron:sync", nil)
	s.runJob("cron:backup", errors.New("failed"))
	s.hold(s.t.Context(), "lead:c")
	for _, key := range []string{"lead:a", "lead:b", "lead:c"} {
		go s.Lead(s.t.Context(), key, func(ctx context.Context) error { <-ctx.Done(); return nil }) //nolint:errcheck // ends with the test
	}
	synctest.Wait()
	require.Equal(s.t, map[string]float64{"cron": 0}, s.values("holdfast.job.last_success"))
	require.Equal(s.t, map[string]float64{"lead": 2}, s.values("holdfast.leader"))
}

func TestJobsAndLeadersByKey(t *testing.T) {
	inBubble(t, func(t *testing.T, s service) {
		s.runMixed()
		require.Equal(t, map[string]float64{"cron:backup cron": 0, "cron:sync cron": float64(time.Now().Unix())}, s.values("holdfast.job.last_success_by_key"))
		require.Equal(t, map[string]float64{"lead:a lead": 1, "lead:b lead": 1, "lead:c lead": 0}, s.values("holdfast.leader_by_key"))
		require.NoError(t, s.Close())
		synctest.Wait()
		require.Empty(t, s.values("holdfast.leader_by_key"))
	})
}

func TestWithNameKeepsKeysOut(t *testing.T) {
	inBubble(t, func(t *testing.T, s service) {
		s.runMixed()
		require.Empty(t, s.values("holdfast.job.last_success_by_key"))
		require.Empty(t, s.values("holdfast.leader_by_key"))
	}, otelholdfast.WithName(func(key string) string { return key[:4] }))
}

func TestNameWithTooManyKeysReportsNone(t *testing.T) {
	inBubble(t, func(t *testing.T, s service) {
		s.runJob("cron:\xff", nil)
		for i := range 99 {
			s.runJob(fmt.Sprint("tenant:", i), nil)
		}
		require.Len(t, s.values("holdfast.job.last_success_by_key"), 100)

		s.runJob("tenant:failing", errors.New("failed"))
		s.runJob("tenant:healthy", nil)
		now := float64(time.Now().Unix())
		require.Equal(t, map[string]float64{"cron:? cron": now}, s.values("holdfast.job.last_success_by_key"))
		require.Equal(t, map[string]float64{"cron": now, "tenant": 0}, s.values("holdfast.job.last_success"))
	})
}
