package gocronlock_test

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-co-op/gocron/v2"
	"github.com/google/uuid"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/holdfasttest"
)

// The recipe of the manual repeats a run that a deploy interrupts.
func TestRecipeMeetsADeploy(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var server holdfasttest.Server
		var successes atomic.Int32
		running := make(chan gocron.Scheduler, 2)
		for range 2 {
			s, err := gocron.NewScheduler()
			require.NoError(t, err)
			_, err = addReport(s, replica(t, &server), func(ctx context.Context) error {
				running <- s
				select {
				case <-ctx.Done():
					return ctx.Err()
				case <-time.After(10 * time.Minute):
					successes.Add(1)
					return nil
				}
			})
			require.NoError(t, err)
			s.Start()
			defer s.Shutdown() //nolint:errcheck // one of them is shut down twice
		}
		first := <-running
		synctest.Sleep(5 * time.Minute)
		require.NoError(t, first.Shutdown())
		synctest.Sleep(time.Hour)
		require.EqualValues(t, 1, successes.Load())
	})
}

// Three replicas run the recipe of the manual for five days, through a change of the clocks. Each day has one report,
// unless an outage outlasts the wait.
func TestRecipeForDays(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		sleepUntil := func(day, hour, minute int) {
			synctest.Sleep(time.Until(time.Date(2031, 3, day, hour, minute, 0, 0, time.UTC)))
		}
		sleepUntil(7, 0, 0)
		var server holdfasttest.Server
		var runs, unavailable atomic.Int32
		results := make(chan string, 100)
		writeReport := func(ctx context.Context) error {
			tick := holdfast.TickFrom(ctx).UTC().Format("Jan 2 15:04")
			if runs.Add(1) == 1 {
				results <- tick + " failed"
				return errFailed
			}
			select {
			case <-ctx.Done():
				assert.ErrorIs(t, context.Cause(ctx), holdfast.ErrLost)
				results <- tick + " lost"
				return ctx.Err()
			case <-time.After(15 * time.Minute): // longer than the default maximum hold
				results <- tick + " done"
				return nil
			}
		}
		countOutages := gocron.AfterLockError(func(_ uuid.UUID, _ string, err error) {
			if errors.Is(err, holdfast.ErrUnavailable) {
				unavailable.Add(1)
			}
		})
		for range 3 {
			s, err := gocron.NewScheduler(gocron.WithGlobalJobOptions(gocron.WithEventListeners(countOutages)))
			require.NoError(t, err)
			_, err = addReport(s, replica(t, &server), writeReport)
			require.NoError(t, err)
			s.Start()
			t.Cleanup(func() { assert.NoError(t, s.Shutdown()) })
		}
		outage := func(d time.Duration) {
			server.Hang()
			synctest.Sleep(d)
			server.Answer()
		}

		sleepUntil(8, 12, 29) // before the planned time
		outage(30 * time.Minute)
		sleepUntil(9, 11, 35) // during the run
		outage(10 * time.Minute)
		sleepUntil(10, 11, 29)
		require.Zero(t, unavailable.Load())
		outage(2 * time.Hour)
		require.EqualValues(t, 3, unavailable.Load())
		sleepUntil(12, 0, 0)

		var got []string
		for len(results) > 0 {
			got = append(got, <-results)
		}
		require.Equal(t, []string{
			"Mar 7 12:30 failed", "Mar 7 12:30 done", "Mar 8 12:30 done", "Mar 9 11:30 lost", "Mar 9 11:30 done", "Mar 11 11:30 done",
		}, got)
	})
}
