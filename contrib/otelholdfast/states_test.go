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
		require.ErrorContains(t, s.Close(), "lead:c")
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

const day = 24 * time.Hour

// callReport calls a job, and returns the time that the gauge then reports.
func (s service) callReport(tick holdfast.Option, result error) time.Time {
	_ = s.Do(s.t.Context(), "report", func(context.Context) error { return result }, tick) // The call may be skipped.
	return time.Unix(int64(s.values("holdfast.job.last_success")["report"]), 0)
}

func forTickIn(d time.Duration) holdfast.Option { return holdfast.ForTick(time.Now().Round(0).Add(d)) }

func TestSuccessFarInTheFutureDoesNotHideAJobThatHasStopped(t *testing.T) {
	for _, ahead := range []time.Duration{5 * day, 365 * day} {
		inBubble(t, func(t *testing.T, s service) {
			ran := time.Now()
			require.WithinDuration(t, ran, s.callReport(forTickIn(ahead), nil), 0)
			time.Sleep(time.Hour)
			require.WithinDuration(t, ran, s.callReport(forTickIn(0), nil), 0, "the record makes this call skip the job")
			require.Zero(t, newService(t, s.server).callReport(forTickIn(0), nil).Unix(), "a new process knows of no success")
			require.WithinDuration(t, ran, s.callReport(forTickIn(ahead+time.Hour), errors.New("failed")), 0)

			require.NoError(t, s.ForgetTick(t.Context(), "report"))
			require.WithinDuration(t, time.Now(), s.callReport(forTickIn(0), nil), 0)
		})
	}
}

// EachTick rounds, so the tick of a healthy job can be half of its period ahead.
func TestHealthyJobAheadOfTheClockIsNotOverdue(t *testing.T) {
	for _, period := range []time.Duration{time.Minute, 7 * day, 30 * day, 365 * day} {
		inBubble(t, func(t *testing.T, s service) {
			tick := time.Now().Add(2 * period).Truncate(period)
			time.Sleep(time.Until(tick.Add(time.Second - period/2)))
			want := tick
			if period > 7*day {
				want = time.Now()
			}
			require.WithinDuration(t, want, s.callReport(holdfast.EachTick(period), nil), 0)
			require.WithinDuration(t, want, newService(t, s.server).callReport(holdfast.EachTick(period), nil), 0)
		})
	}
}

func TestGaugeDoesNotGoBackAfterASlowRun(t *testing.T) {
	inBubble(t, func(t *testing.T, s service) {
		next := time.Now().Round(0).Add(time.Minute)
		require.NoError(t, s.Do(t.Context(), "report", func(context.Context) error {
			s.callReport(holdfast.ForTick(next), nil)
			return nil
		}, forTickIn(0)))
		require.EqualValues(t, next.Unix(), s.values("holdfast.job.last_success")["report"])
	})
}
