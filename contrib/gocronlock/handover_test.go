package gocronlock_test

import (
	"context"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-co-op/gocron/v2"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/contrib/gocronlock"
	"github.com/holdfast-go/holdfast/holdfasttest"
)

// runOnce starts a scheduler that runs a task at once.
func runOnce(t *testing.T, task gocron.Task, opts ...gocron.SchedulerOption) gocron.Scheduler {
	s, err := gocron.NewScheduler(opts...)
	require.NoError(t, err)
	_, err = s.NewJob(gocron.OneTimeJob(gocron.OneTimeJobStartImmediately()), task)
	require.NoError(t, err)
	s.Start()
	t.Cleanup(func() { _ = s.Shutdown() })
	return s
}

// The key is kept only if a task may have a write in flight. Either way a job that is due in the handover runs.
func TestHandover(t *testing.T) {
	const hold = 4 * time.Second
	succeed := func(context.Context) error { return nil }
	timeOut := func(context.Context) error { return context.DeadlineExceeded }
	hideCancellation := func(ctx context.Context) error { <-ctx.Done(); return nil }
	for name, c := range map[string]struct {
		task           func(context.Context) error
		before         time.Duration // The task begins this long before the elector is stopped.
		schedulerFirst bool
		want           time.Duration
	}{
		"idle":                        {task: succeed, before: time.Second},
		"idle since a timeout":        {task: timeOut, before: 2 * time.Minute},
		"just timed out":              {task: timeOut, before: time.Second, want: hold},
		"interrupted":                 {task: hideCancellation, before: time.Hour, want: hold},
		"interrupted by gocron first": {task: hideCancellation, before: time.Hour, schedulerFirst: true, want: hold},
	} {
		for how, byShutdown := range map[string]bool{"context": false, "Shutdown": true} {
			t.Run(name+"/"+how, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					var server holdfasttest.Server
					locker := replica(t, &server)
					first := gocronlock.NewElector(locker, "scheduler", holdfast.WithHoldAfterCancel(hold))
					ctx, cancel := context.WithCancel(t.Context())
					defer cancel()
					result := make(chan error, 1)
					go func() { result <- first.Run(ctx) }() // ends with ctx
					require.NoError(t, first.IsLeader(ctx))
					second, _ := elect(t, &server)
					scheduler := runOnce(t, first.Task(c.task), gocron.WithDistributedElector(first))
					synctest.Sleep(c.before)

					stoppedAt := time.Now()
					if c.schedulerFirst {
						require.NoError(t, scheduler.Shutdown())
					}
					if byShutdown {
						require.NoError(t, locker.Shutdown(t.Context()))
						require.ErrorIs(t, <-result, holdfast.ErrClosed)
					} else {
						cancel()
						require.ErrorIs(t, <-result, context.Canceled)
					}
					require.NoError(t, second.IsLeader(t.Context()))
					require.Equal(t, c.want, time.Since(stoppedAt).Truncate(time.Second/2))
				})
			})
		}
	}
}

// A job is due on the departing leader while the other replica still takes that for the leader.
func TestJobInAHandoverIsLogged(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		log := make(logLines, 100)
		locker, server := holdfasttest.New(holdfast.WithLogger(slog.New(slog.NewTextHandler(log, nil))))
		defer locker.Close()
		first := gocronlock.NewElector(locker, "scheduler")
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		go func() { _ = first.Run(ctx) }() // ends with ctx
		require.NoError(t, first.IsLeader(ctx))
		elect(t, server)
		runOnce(t, first.Task(func(context.Context) error { time.Sleep(time.Second); return nil }))
		synctest.Wait()
		cancel()
		require.ErrorIs(t, first.IsLeader(t.Context()), gocronlock.ErrNotLeader)
		require.Equal(t, 1, log.count("may be skipped"))
		require.ErrorIs(t, first.IsLeader(t.Context()), gocronlock.ErrNotLeader)
		require.Zero(t, log.count("may be skipped"), "the handover is over")

		// The lead has ended between gocron's question and the start of its task.
		runOnce(t, first.Task(func(context.Context) error { t.Error("the task has run"); return nil }))
		synctest.Sleep(time.Second)
		require.Equal(t, 1, log.count("may be skipped"))
	})
}
