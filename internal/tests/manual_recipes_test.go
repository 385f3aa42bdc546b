package tests_test

import (
	"context"
	"errors"
	"net/url"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/holdfasttest"
)

// This file runs the recipes that take a Locker, so that a test can have several processes.

// withProcesses runs f in a bubble. Each call of start returns another Locker on the same locks.
func withProcesses(t *testing.T, f func(t *testing.T, start func() *holdfast.Locker)) {
	synctest.Test(t, func(t *testing.T) {
		var server holdfasttest.Server
		f(t, func() *holdfast.Locker {
			l := server.Locker(discardLogs)
			t.Cleanup(func() { _ = l.Close() })
			return l
		})
	})
}

func catchUp(ctx context.Context, locker *holdfast.Locker, schedule holdfast.Schedule, run func(context.Context, time.Time) error) error {
	return locker.Do(ctx, "report", func(ctx context.Context) error {
		latest := holdfast.TickFrom(ctx)
		next := latest
		jobs, err := locker.Jobs(ctx, "report")
		if len(jobs) > 0 && !jobs[0].LastTick.IsZero() {
			next = schedule.Next(jobs[0].LastTick)
		}
		for ; err == nil && !next.After(latest); next = schedule.Next(next) {
			err = run(ctx, next)
		}
		return err
	}, holdfast.OnSchedule(schedule), holdfast.WithMaxHold(holdfast.Unlimited))
}

type everyHour struct{}

func (everyHour) Next(t time.Time) time.Time { return t.Truncate(time.Hour).Add(time.Hour) }

func TestManualCatchesUp(t *testing.T) {
	withProcesses(t, func(t *testing.T, start func() *holdfast.Locker) {
		var hours []int
		run := func(ctx context.Context, tick time.Time) error {
			hours = append(hours, tick.UTC().Hour())
			return sleepUnder(ctx, 5*time.Minute) // three runs exceed the default maximum hold
		}
		require.NoError(t, catchUp(t.Context(), start(), everyHour{}, run))
		time.Sleep(3*time.Hour + 20*time.Minute)
		fail := func(context.Context, time.Time) error { return errors.ErrUnsupported }
		require.ErrorIs(t, catchUp(t.Context(), start(), everyHour{}, fail), errors.ErrUnsupported)
		require.NoError(t, catchUp(t.Context(), start(), everyHour{}, run))
		require.ErrorIs(t, catchUp(t.Context(), start(), everyHour{}, run), holdfast.ErrTickSkipped)
		require.Equal(t, []int{0, 1, 2, 3}, hours)
	})
}

func runWithDelay(ctx context.Context, locker *holdfast.Locker, run func(context.Context) error) error {
	nothing := func(context.Context) error { return nil }
	return locker.Do(ctx, "sync", func(ctx context.Context) error {
		if err := locker.Do(ctx, "sync:delay", nothing, holdfast.WithWait(0)); err != nil {
			return err
		}
		return errors.Join(run(ctx), locker.Do(ctx, "sync:delay", nothing, holdfast.WithMinHold(time.Hour)))
	}, holdfast.WithWait(0))
}

func remind(ctx context.Context, locker *holdfast.Locker, send func(context.Context) error) error {
	return locker.Do(ctx, "reminder", send, holdfast.WithWait(0), holdfast.WithMinHold(time.Hour), holdfast.WithTTL(time.Hour))
}

// Runs take five minutes, and each process ends after its call.
func TestManualDelays(t *testing.T) {
	for name, c := range map[string]struct {
		call  func(context.Context, *holdfast.Locker, recipeWork) error
		pause time.Duration
	}{"from the end": {runWithDelay, time.Hour}, "from the start": {remind, 55 * time.Minute}} {
		t.Run(name, func(t *testing.T) {
			withProcesses(t, func(t *testing.T, start func() *holdfast.Locker) {
				call := func() error {
					l := start()
					defer l.Close()
					return c.call(t.Context(), l, func(ctx context.Context) error { return sleepUnder(ctx, 5*time.Minute) })
				}
				require.NoError(t, call())
				time.Sleep(c.pause - time.Second)
				require.ErrorIs(t, call(), holdfast.ErrNotAcquired)
				time.Sleep(2 * time.Second)
				require.NoError(t, call())
			})
		})
	}
}

func lead(ctx context.Context, locker *holdfast.Locker, preferred bool, work func(context.Context) error) error {
	if preferred {
		return locker.Lead(ctx, "preferred", func(ctx context.Context) error { return locker.Lead(ctx, "scheduler", work) })
	}
	return locker.Lead(ctx, "scheduler", func(ctx context.Context) error {
		ctx, stop := context.WithCancel(ctx)
		defer stop()
		go func() {
			for _, err := range locker.Leaders(ctx, "preferred") {
				if err == nil {
					stop()
				}
			}
		}()
		if err := work(ctx); ctx.Err() == nil {
			return err
		}
		return holdfast.ErrStepDown
	})
}

func TestManualPrefersALeader(t *testing.T) {
	withProcesses(t, func(t *testing.T, start func() *holdfast.Locker) {
		var wg sync.WaitGroup
		defer wg.Wait()
		campaign := func(preferred bool, d time.Duration, leading *atomic.Int32) {
			l := start()
			wg.Go(func() {
				ctx, cancel := context.WithTimeout(t.Context(), d)
				defer cancel()
				_ = lead(ctx, l, preferred, func(ctx context.Context) error {
					leading.Add(1)
					defer leading.Add(-1)
					return sleepUnder(ctx, d)
				})
			})
		}
		var others, preferred atomic.Int32
		leadersLater := func() [2]int32 {
			time.Sleep(10 * time.Second)
			return [2]int32{others.Load(), preferred.Load()}
		}
		campaign(false, time.Minute, &others)
		campaign(false, time.Minute, &others)
		require.Equal(t, [2]int32{1, 0}, leadersLater())
		campaign(true, 15*time.Second, &preferred)
		require.Equal(t, [2]int32{0, 1}, leadersLater())
		require.Equal(t, [2]int32{1, 0}, leadersLater())
	})
}

func forTenant(ctx context.Context, locker *holdfast.Locker, tenant, order string, work func(context.Context) error) error {
	return locker.Do(ctx, "order:"+url.QueryEscape(tenant)+":"+order, work) // escaped, so no tenant can name another's key
}

func TestManualKeepsTenantsApart(t *testing.T) {
	withProcesses(t, func(t *testing.T, start func() *holdfast.Locker) {
		l, nothing := start(), func(context.Context) error { return nil }
		require.NoError(t, forTenant(t.Context(), l, "a", "b:1", func(ctx context.Context) error {
			require.ErrorIs(t, forTenant(ctx, l, "a", "b:1", nothing), holdfast.ErrDeadlock)
			return errors.Join(forTenant(ctx, l, "a:b", "1", nothing), forTenant(ctx, l, "c", "b:1", nothing))
		}))
	})
}
