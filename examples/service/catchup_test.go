package main

import (
	"context"
	"errors"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/holdfasttest"
)

// This file runs the recipe of docs/recipes.md#catch-up-on-missed-runs. Virtual time begins at midnight.

func repeatEach(stop context.Context, locker *holdfast.Locker, key string, schedule holdfast.Schedule, run func(context.Context, time.Time) error) error {
	return locker.Repeat(stop, key, schedule, func(ctx context.Context) error {
		latest := holdfast.TickFrom(ctx)
		next := latest
		jobs, err := locker.Jobs(ctx, key)
		if len(jobs) > 0 && !jobs[0].LastTick.IsZero() {
			next = schedule.Next(jobs[0].LastTick)
		}
		for ; err == nil && !next.IsZero() && !next.After(latest); next = schedule.Next(next) {
			if stop.Err() != nil {
				return context.Cause(stop) // stop between two runs
			}
			err = run(ctx, next)
		}
		return err
	}, holdfast.WithWait(holdfast.Unlimited), holdfast.WithMaxHold(holdfast.Unlimited), holdfast.WithoutCancel())
}

// pastTheHour is an hourly schedule at another minute.
type pastTheHour time.Duration

func (p pastTheHour) Next(t time.Time) time.Time {
	return hourly.Next(t.Add(-time.Duration(p))).Add(time.Duration(p))
}

// hourlyUntil is an hourly schedule that ends.
type hourlyUntil struct{ last time.Time }

func (h hourlyUntil) Next(t time.Time) time.Time {
	next := hourly.Next(t)
	if next.After(h.last) {
		return time.Time{}
	}
	return next
}

// reporters are the replicas of a service whose report takes five minutes, so that three exceed the default maximum hold.
type reporters struct {
	t      *testing.T
	server holdfasttest.Server

	mu       sync.Mutex
	failsFor string   // The run for this planned time fails once.
	finished []string // These are the planned times of the successful runs.
}

// afterFirstReport runs f in a bubble at 1:30. The report of 1:00 has succeeded, and no replica is up.
func afterFirstReport(t *testing.T, f func(*testing.T, *reporters)) {
	synctest.Test(t, func(t *testing.T) {
		r := &reporters{t: t}
		time.Sleep(30 * time.Minute)
		require.Equal(t, []string{"01:00"}, r.serve(hourly, time.Hour))
		f(t, r)
	})
}

func (r *reporters) run(ctx context.Context, planned time.Time) error {
	if err := sleepUnder(ctx, 5*time.Minute); err != nil {
		return err
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	text := planned.UTC().Format("15:04")
	if text == r.failsFor {
		r.failsFor = ""
		return errors.New("out of paper")
	}
	r.finished = append(r.finished, text)
	return nil
}

// serve runs three replicas, stops them after d, and returns the runs that they have finished.
func (r *reporters) serve(schedule holdfast.Schedule, d time.Duration) []string {
	stop, cancel := context.WithTimeout(r.t.Context(), d)
	defer cancel()
	r.finished = nil
	var replicas sync.WaitGroup
	for range 3 {
		locker := inMemory(r.t, &r.server).locker
		replicas.Go(func() { // ends with stop
			if err := repeatEach(stop, locker, "report", schedule, r.run); err != nil {
				assert.ErrorIs(r.t, err, context.DeadlineExceeded)
			}
		})
	}
	replicas.Wait()
	return r.finished
}

func TestManualCatchesUp(t *testing.T) {
	afterFirstReport(t, func(t *testing.T, r *reporters) {
		require.Empty(t, r.serve(hourly, 10*time.Minute))
		time.Sleep(3*time.Hour + 15*time.Minute) // The runs reach into the next hour.
		require.Equal(t, []string{"02:00", "03:00", "04:00", "05:00", "06:00"}, r.serve(hourly, 90*time.Minute))
	})
}

// The replicas return long after the default window of Repeat has ended.
func TestManualCatchesUpHoweverLate(t *testing.T) {
	afterFirstReport(t, func(t *testing.T, r *reporters) {
		schedule := hourlyUntil{time.Now().Add(2 * time.Hour)}
		time.Sleep(24 * time.Hour)
		require.Equal(t, []string{"02:00", "03:00"}, r.serve(schedule, time.Hour))
		require.Empty(t, r.serve(schedule, time.Hour))
	})
}

// SIGTERM lets the current run finish. As the manual says, the next replica starts over.
func TestManualCatchUpStopsBetweenTwoRuns(t *testing.T) {
	afterFirstReport(t, func(t *testing.T, r *reporters) {
		time.Sleep(2 * time.Hour)
		require.Equal(t, []string{"02:00"}, r.serve(hourly, time.Minute))
		require.Equal(t, []string{"02:00", "03:00"}, r.serve(hourly, 20*time.Minute))
	})
}

func TestManualCatchUpStartsOverAfterAFailure(t *testing.T) {
	afterFirstReport(t, func(t *testing.T, r *reporters) {
		time.Sleep(90 * time.Minute)
		r.failsFor = "03:00"
		require.Equal(t, []string{"02:00", "02:00", "03:00"}, r.serve(hourly, 30*time.Minute))
	})
}

// As the manual warns, the new schedule is applied to the past.
func TestManualCatchUpWithAMovedSchedule(t *testing.T) {
	afterFirstReport(t, func(t *testing.T, r *reporters) {
		require.Equal(t, []string{"01:10", "02:10"}, r.serve(pastTheHour(10*time.Minute), time.Hour))
	})
}
