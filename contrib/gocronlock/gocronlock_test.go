package gocronlock_test

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-co-op/gocron/v2"
	"github.com/google/uuid"
	"github.com/robfig/cron/v3"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/contrib/gocronlock"
	"github.com/holdfast-go/holdfast/holdfasttest"
)

var errFailed = errors.New("failed")

// replica returns the Locker of one more process.
func replica(t *testing.T, server *holdfasttest.Server) *holdfast.Locker {
	l := server.Locker(holdfast.WithLogger(slog.New(slog.DiscardHandler)))
	t.Cleanup(func() { _ = l.Close() })
	return l
}

// start starts a scheduler that runs the job "report" each minute from now.
func start(t *testing.T, distributed gocron.SchedulerOption, task gocron.Task, listeners ...gocron.EventListener) {
	s, err := gocron.NewScheduler(distributed)
	require.NoError(t, err)
	_, err = s.NewJob(gocron.DurationJob(time.Minute), task, gocron.WithName("report"), gocron.WithEventListeners(listeners...))
	require.NoError(t, err)
	s.Start()
	t.Cleanup(func() { assert.NoError(t, s.Shutdown()) })
}

func eachMinute(t *testing.T) holdfast.Option {
	schedule, err := cron.ParseStandard("* * * * *")
	require.NoError(t, err)
	return holdfast.OnSchedule(schedule)
}

// plainLocker is a gocron.Locker as the adapters of other lock libraries are.
type plainLocker struct{ *holdfast.Locker }

type plainLock struct{ *holdfast.Lock }

func (l plainLocker) Lock(ctx context.Context, key string) (gocron.Lock, error) {
	lock, err := l.TryAcquire(ctx, key)
	return plainLock{lock}, err
}

func (l plainLock) Unlock(context.Context) error { return l.Release() }

func TestThreeSchedulersRunFourTicks(t *testing.T) {
	for name, c := range map[string]struct {
		locker func(*holdfast.Locker) gocron.Locker
		runs   int32
	}{
		"plain lock": {func(l *holdfast.Locker) gocron.Locker { return plainLocker{l} }, 12},
		"OnSchedule": {func(l *holdfast.Locker) gocron.Locker { return gocronlock.NewLocker(l, eachMinute(t)) }, 4},
		"EachTick":   {func(l *holdfast.Locker) gocron.Locker { return gocronlock.NewLocker(l, holdfast.EachTick(time.Minute)) }, 4},
	} {
		synctest.Test(t, func(t *testing.T) {
			var server holdfasttest.Server
			var runs atomic.Int32
			for range 3 {
				start(t, gocron.WithDistributedLocker(c.locker(replica(t, &server))), gocron.NewTask(func() { runs.Add(1) }))
				synctest.Sleep(100 * time.Millisecond)
			}
			synctest.Sleep(4 * time.Minute)
			require.Equal(t, c.runs, runs.Load(), name)
		})
	}
}

func TestTickStaysDueAfterAFailureOrAPanic(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var server holdfasttest.Server
		var runs atomic.Int32
		planned := time.Now().Add(time.Minute)
		for range 4 {
			l := gocronlock.NewLocker(replica(t, &server), eachMinute(t))
			start(t, gocron.WithDistributedLocker(l), l.Task("report", func(ctx context.Context) error {
				assert.WithinDuration(t, planned, holdfast.TickFrom(ctx), 0)
				switch runs.Add(1) {
				case 1:
					return errFailed
				case 2:
					panic("out of paper")
				}
				return nil
			}), gocron.AfterJobRunsWithPanic(func(uuid.UUID, string, any) {}))
			synctest.Sleep(100 * time.Millisecond)
		}
		synctest.Sleep(time.Minute)
		require.EqualValues(t, 3, runs.Load())
	})
}

func TestLockIsRenewedUntilItIsLost(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var server holdfasttest.Server
		causes := make(chan error, 2)
		for range 2 {
			l := gocronlock.NewLocker(replica(t, &server), eachMinute(t))
			start(t, gocron.WithDistributedLocker(l), l.Task("report", func(ctx context.Context) error {
				<-ctx.Done()
				causes <- context.Cause(ctx)
				return ctx.Err()
			}))
		}
		synctest.Sleep(20*time.Minute + time.Second)
		require.Empty(t, causes)
		require.True(t, server.Lose("report"))
		synctest.Sleep(time.Second)
		require.Len(t, causes, 1)
		require.ErrorIs(t, <-causes, holdfast.ErrLost)
	})
}

type logLines chan string

func (l logLines) Write(line []byte) (int, error) {
	l <- string(line)
	return len(line), nil
}

func TestOutageIsAnError(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var server holdfasttest.Server
		log, errs := make(logLines, 10), make(chan error, 10)
		l := gocronlock.NewLocker(replica(t, &server), eachMinute(t))
		l.Logger = slog.New(slog.NewTextHandler(log, nil))
		start(t, gocron.WithDistributedLocker(l), gocron.NewTask(func() { server.Refuse(errFailed) }),
			gocron.AfterLockError(func(_ uuid.UUID, _ string, err error) { errs <- err }))
		require.Contains(t, <-log, "job may run again")
		err := <-errs
		require.ErrorIs(t, err, holdfast.ErrUnavailable)
		require.NotErrorIs(t, err, holdfast.ErrNotAcquired)
		require.Contains(t, <-log, "job not run")
		server.Answer()
	})
}

func TestMisuseOfALocker(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var server holdfasttest.Server
		_, err := gocronlock.NewLocker(replica(t, &server), holdfast.WithTTL(time.Minute)).Lock(t.Context(), "report")
		require.ErrorIs(t, err, holdfast.ErrInvalid)

		l, errs := gocronlock.NewLocker(replica(t, &server), holdfast.EachTick(time.Minute)), make(chan error, 1)
		start(t, gocron.WithDistributedLocker(l), l.Task("misspelt", func(context.Context) error { return nil }),
			gocron.AfterJobRunsWithError(func(_ uuid.UUID, _ string, err error) { errs <- err }))
		lock, err := l.Lock(t.Context(), "long")
		require.NoError(t, err)
		require.ErrorContains(t, <-errs, "was started without its lock")
		_, err = l.Lock(t.Context(), "long")
		require.ErrorContains(t, err, "still running in this process")
		require.NoError(t, lock.Unlock(t.Context()))
	})
}

func TestTaskWithoutItsLockFailsTheRun(t *testing.T) {
	for name, c := range map[string]struct {
		opts          []gocron.JobOption
		anotherLocker bool
	}{
		"no name":        {},
		"another name":   {opts: []gocron.JobOption{gocron.WithName("daily-report")}},
		"another Locker": {opts: []gocron.JobOption{gocron.WithName("report")}, anotherLocker: true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var server holdfasttest.Server
				locker, log := replica(t, &server), make(logLines, 10)
				l := gocronlock.NewLocker(locker, eachMinute(t))
				l.Logger = slog.New(slog.NewTextHandler(log, nil))
				task := l.Task("report", func(context.Context) error { t.Error("the function runs without its lock"); return nil })
				if c.anotherLocker {
					l = gocronlock.NewLocker(locker, eachMinute(t))
				}
				s, err := gocron.NewScheduler(gocron.WithDistributedLocker(l))
				require.NoError(t, err)
				_, err = s.NewJob(gocron.DurationJob(time.Minute), task, c.opts...)
				require.NoError(t, err)
				s.Start()
				synctest.Sleep(time.Minute)
				require.NoError(t, s.Shutdown())

				require.Len(t, log, 1)
				require.Regexp(t, "job not run.*WithName", <-log)
				jobs, err := locker.Jobs(t.Context())
				require.NoError(t, err)
				require.Len(t, jobs, 1)
				require.Zero(t, jobs[0].LastTick, "the run counts as a success")
			})
		})
	}
}

// gocron never calls a job's Locker on a scheduler that has an elector.
func TestTaskBesideAnElectorNamesTheCause(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var server holdfasttest.Server
		locker, log := replica(t, &server), make(logLines, 10)
		elector := gocronlock.NewElector(locker, "scheduler")
		go func() { _ = elector.Run(t.Context()) }()
		l := gocronlock.NewLocker(locker, eachMinute(t))
		l.Logger = slog.New(slog.NewTextHandler(log, nil))
		task := l.Task("report", func(context.Context) error { t.Error("the function runs without its lock"); return nil })
		s, err := gocron.NewScheduler(gocron.WithDistributedElector(elector))
		require.NoError(t, err)
		_, err = s.NewJob(gocron.DurationJob(time.Minute), task, gocron.WithName("report"), gocron.WithDistributedJobLocker(l))
		require.NoError(t, err)
		s.Start()
		synctest.Sleep(time.Minute)
		require.NoError(t, s.Shutdown())

		require.Len(t, log, 1)
		require.Regexp(t, "job not run.*without an elector", <-log)
	})
}

// uncancelingLocker passes another context to Lock than the job's.
type uncancelingLocker struct{ gocron.Locker }

func (l uncancelingLocker) Lock(ctx context.Context, name string) (gocron.Lock, error) {
	return l.Locker.Lock(context.WithoutCancel(ctx), name)
}

func TestTaskRunsBehindAWrapper(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var server holdfasttest.Server
		var runs atomic.Int32
		l := gocronlock.NewLocker(replica(t, &server), eachMinute(t))
		start(t, gocron.WithDistributedLocker(uncancelingLocker{l}), l.Task("report", func(context.Context) error { runs.Add(1); return nil }))
		synctest.Sleep(time.Minute)
		require.EqualValues(t, 1, runs.Load())
	})
}

// elect returns an Elector that stands for election until resign is called.
func elect(t *testing.T, server *holdfasttest.Server) (e *gocronlock.Elector, resign func()) {
	e = gocronlock.NewElector(replica(t, server), "scheduler")
	ctx, cancel := context.WithCancel(t.Context())
	go func() { assert.ErrorIs(t, e.Run(ctx), context.Canceled) }() // ends with ctx
	return e, cancel
}

func TestOnlyTheLeaderRunsJobs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var server holdfasttest.Server
		var runs [3]atomic.Int32
		var resign [3]func()
		for i := range runs {
			var e *gocronlock.Elector
			e, resign[i] = elect(t, &server)
			start(t, gocron.WithDistributedElector(e), gocron.NewTask(func() { runs[i].Add(1) }))
			synctest.Sleep(100 * time.Millisecond)
		}
		synctest.Sleep(4 * time.Minute)
		resign[0]()
		synctest.Sleep(2 * time.Minute)
		require.EqualValues(t, 4, runs[0].Load())
		require.EqualValues(t, 2, runs[1].Load()+runs[2].Load())
	})
}

func TestLeadIsKeptUntilItsTasksHaveReturned(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var server holdfasttest.Server
		first, resign := elect(t, &server)
		require.NoError(t, first.IsLeader(t.Context()), "it waits for the election")
		second, _ := elect(t, &server)
		start(t, gocron.WithDistributedElector(first), first.Task(func(ctx context.Context) error {
			assert.NotZero(t, holdfast.LockFrom(ctx).Token())
			<-ctx.Done()
			time.Sleep(10 * time.Second)
			return nil
		}))
		synctest.Sleep(time.Minute + time.Second)
		resign()
		synctest.Sleep(9 * time.Second)
		require.ErrorIs(t, second.IsLeader(t.Context()), gocronlock.ErrNotLeader)
		synctest.Sleep(2 * time.Second)
		require.NoError(t, second.IsLeader(t.Context()))
	})
}

func TestSlowHandoverIsLogged(t *testing.T) {
	for drain, lines := range map[time.Duration]int{0: 0, time.Second: 1} {
		synctest.Test(t, func(t *testing.T) {
			var log strings.Builder
			locker, _ := holdfasttest.New(holdfast.WithLogger(slog.New(slog.NewTextHandler(&log, nil))))
			defer locker.Close()
			e := gocronlock.NewElector(locker, "scheduler")
			start(t, gocron.WithDistributedElector(e), e.Task(func(ctx context.Context) error {
				<-ctx.Done()
				time.Sleep(drain)
				return nil
			}))
			ctx, cancel := context.WithTimeout(t.Context(), 90*time.Second)
			defer cancel()
			require.ErrorIs(t, e.Run(ctx), context.DeadlineExceeded)
			synctest.Sleep(time.Second)
			require.Equal(t, lines, strings.Count(log.String(), "no process runs the jobs"))
		})
	}
}

func TestElectorWithoutALeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var server holdfasttest.Server
		e := gocronlock.NewElector(replica(t, &server), "scheduler")
		require.ErrorIs(t, e.IsLeader(t.Context()), holdfast.ErrNotHeld)
		server.Refuse(errFailed)
		err := e.IsLeader(t.Context())
		require.ErrorIs(t, err, holdfast.ErrUnavailable)
		require.NotErrorIs(t, err, gocronlock.ErrNotLeader)
	})
}

// A Redis that has restarted grants no lock for 3 s.
func TestJobWaitsForAnElectionAfterTheGracePeriod(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := gocronlock.NewElector(replica(t, new(holdfasttest.Server)), "scheduler")
		time.AfterFunc(4*time.Second, func() { _ = e.Run(t.Context()) })
		require.NoError(t, e.IsLeader(t.Context()))
	})
}

func TestSkippedJobsAreLogged(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		log := make(logLines, 100)
		locker, server := holdfasttest.New(holdfast.WithLogger(slog.New(slog.NewTextHandler(log, nil))))
		defer locker.Close()
		e := gocronlock.NewElector(locker, "scheduler")
		warnings := func(ctx context.Context, want error) int {
			require.ErrorIs(t, e.IsLeader(ctx), want)
			return log.count("jobs that are due are skipped")
		}

		stopped, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		require.Zero(t, warnings(stopped, context.DeadlineExceeded), "the scheduler stops")
		require.Zero(t, warnings(nil, holdfast.ErrInvalid)) //nolint:staticcheck // A nil context is refused.
		require.Equal(t, 1, warnings(t.Context(), holdfast.ErrNotHeld), "nobody leads")
		require.Zero(t, warnings(stopped, context.DeadlineExceeded), "a job is removed")
		require.Zero(t, warnings(t.Context(), holdfast.ErrNotHeld), "the next job")
		synctest.Sleep(time.Minute)
		require.Equal(t, 1, warnings(t.Context(), holdfast.ErrNotHeld), "a minute later")

		_, resign := elect(t, server)
		require.Zero(t, warnings(t.Context(), gocronlock.ErrNotLeader), "another process leads")
		server.Refuse(errFailed)
		require.Equal(t, 1, warnings(t.Context(), holdfast.ErrUnavailable), "an outage")
		server.Answer()
		resign()

		go func() { _ = gocronlock.NewElector(locker, "scheduler").Run(t.Context()) }() // ends with the test
		synctest.Sleep(time.Minute)
		require.Zero(t, warnings(t.Context(), holdfast.ErrNotHeld), "another Elector on this Locker leads")
	})
}

func TestTickStaysDueIfGocronSkipsTheTask(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var server holdfasttest.Server
		var runs atomic.Int32
		for _, before := range []error{errFailed, nil} {
			l := gocronlock.NewLocker(replica(t, &server), eachMinute(t))
			start(t, gocron.WithDistributedLocker(l), l.Task("report", func(context.Context) error { runs.Add(1); return nil }),
				gocron.BeforeJobRunsSkipIfBeforeFuncErrors(func(uuid.UUID, string) error { return before }))
			synctest.Sleep(100 * time.Millisecond)
		}
		synctest.Sleep(time.Minute)
		require.EqualValues(t, 1, runs.Load())
	})
}
