package main

import (
	"bytes"
	"context"
	"errors"
	"log"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/robfig/cron/v3"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/holdfasttest"
)

// This file runs the recipes of docs/recipes.md#catch-up-on-missed-runs. Virtual time begins at midnight.

func reportIsDue(stop context.Context, locker *holdfast.Locker, schedule holdfast.Schedule) bool {
	jobs, err := locker.Jobs(stop) // Without a key, Jobs omits jobs that never began.
	for err != nil {
		log.Print("report: cannot catch up: ", err)
		if stop.Err() != nil || !errors.Is(err, holdfast.ErrUnavailable) {
			return false
		}
		time.Sleep(10 * time.Second)
		jobs, err = locker.Jobs(stop)
	}
	i := slices.IndexFunc(jobs, func(job holdfast.JobInfo) bool { return job.Key == serviceName+"-report" })
	if i < 0 {
		return false // The job is new, or its record is lost.
	}
	if jobs[i].LastTick.IsZero() {
		return true // Its first run has not succeeded.
	}
	done := schedule.Next(jobs[i].LastTick.Add(-time.Millisecond)) // LastTick, unless the schedule has moved
	next := schedule.Next(done)
	ended := done.IsZero() || next.IsZero()
	return !ended && !next.After(time.Now())
}

func catchUp(stop context.Context, locker *holdfast.Locker, schedule holdfast.Schedule, run func(context.Context, time.Time) error) error {
	return locker.Do(context.Background(), serviceName+"-report", recoverPanics(func(ctx context.Context) error {
		latest := holdfast.TickFrom(ctx)
		next := latest
		jobs, err := locker.Jobs(ctx, serviceName+"-report")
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
	}), holdfast.OnSchedule(schedule), holdfast.WithWait(5*time.Minute), holdfast.WithMaxHold(holdfast.Unlimited))
}

// reporter is a service whose method report can be replaced.
type reporter struct {
	*service
	report func()
}

func (s reporter) start(stop context.Context) {
	go func() {
		if reportIsDue(stop, s.locker, s.schedule) {
			s.report()
		}
	}()
}

// startTimer stands for the lines of serve that start the timer, as the second recipe has them.
func (s *service) startTimer(stop context.Context) *cron.Cron {
	report := func() {
		err := catchUp(stop, s.locker, s.schedule, func(ctx context.Context, planned time.Time) error {
			return work(ctx, "writing the report for "+planned.UTC().Format(time.DateTime)) // your job
		})
		switch {
		case err == nil, errors.Is(err, holdfast.ErrTickSkipped):
		case errors.Is(err, holdfast.ErrClosed), errors.Is(err, context.Cause(stop)): // This replica is shutting down.
		default:
			log.Print("report: ", err)
		}
	}
	timer := cron.New()
	timer.Schedule(s.schedule, cron.FuncJob(report))
	timer.Start()
	go func() {
		if reportIsDue(stop, s.locker, s.schedule) {
			report()
		}
	}()
	return timer
}

// The start makes up for three runs, and the timer goes on from there. A shutdown in the middle logs no error.
func TestManualWritesEachMissedReport(t *testing.T) {
	var logs bytes.Buffer
	defer log.SetOutput(log.Writer())
	log.SetOutput(&logs)
	synctest.Test(t, func(t *testing.T) {
		var server holdfasttest.Server
		runReplica := func(d time.Duration) {
			s := inMemory(t, &server)
			s.schedule = everyHour{}
			stop, cancel := context.WithTimeout(t.Context(), d)
			defer cancel()
			timer := s.startTimer(stop)
			<-stop.Done()
			timer.Stop()
			require.NoError(t, s.locker.Shutdown(t.Context()))
			synctest.Wait()
		}
		runReplica(90 * time.Minute)
		time.Sleep(3 * time.Hour)
		runReplica(time.Second / 2)
		runReplica(time.Hour)
	})
	var reports []string
	for line := range strings.Lines(logs.String()) {
		_, planned, isReport := strings.Cut(line, "writing the report for 2000-01-01 ")
		require.True(t, isReport, line)
		reports = append(reports, strings.TrimSpace(planned))
	}

	// As the manual says, the replica after the interrupted one starts over.
	require.Equal(t, []string{"01:00:00", "02:00:00", "02:00:00", "03:00:00", "04:00:00", "05:00:00"}, reports)
}

// sleepUnder is work that takes d, and stops when ctx is canceled.
func sleepUnder(ctx context.Context, d time.Duration) error {
	select {
	case <-time.After(d):
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

type everyHour struct{}

func (everyHour) Next(t time.Time) time.Time { return t.Truncate(time.Hour).Add(time.Hour) }

func TestManualCatchesUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var server holdfasttest.Server
		start := func() *holdfast.Locker { return inMemory(t, &server).locker }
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

// SIGTERM comes during a run that takes longer than a TTL.
func TestManualCatchUpFinishesItsRun(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		stop, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		run := func(ctx context.Context, _ time.Time) error { return sleepUnder(ctx, 45*time.Second) }
		require.NoError(t, catchUp(stop, inMemory(t, new(holdfasttest.Server)).locker, everyHour{}, run))
		require.Error(t, stop.Err(), "the run has outlasted its caller")
	})
}

// pastTheHour is an hourly schedule at another minute.
type pastTheHour time.Duration

func (p pastTheHour) Next(t time.Time) time.Time {
	return everyHour{}.Next(t.Add(-time.Duration(p))).Add(time.Duration(p))
}

// hourlyUntil is an hourly schedule that ends.
type hourlyUntil struct{ last time.Time }

func (h hourlyUntil) Next(t time.Time) time.Time {
	next := everyHour{}.Next(t)
	if next.After(h.last) {
		return time.Time{}
	}
	return next
}

// reporters are the replicas of a service whose report takes a minute.
type reporters struct {
	t           *testing.T
	usesCatchUp bool
	server      holdfasttest.Server
	logger      *slog.Logger
	logs        strings.Builder

	mu       sync.Mutex
	finished []string // These are the planned times of the successful runs.
}

// withBothRecipes runs f in a bubble, once with the method report and once with catchUp.
func withBothRecipes(t *testing.T, f func(*testing.T, *reporters)) {
	for name, usesCatchUp := range map[string]bool{"Do": false, "catchUp": true} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r := &reporters{t: t, usesCatchUp: usesCatchUp}
				r.logger = slog.New(slog.NewTextHandler(&r.logs, nil))
				f(t, r)
			})
		})
	}
}

func (r *reporters) run(ctx context.Context, tick time.Time) error {
	if !assert.False(r.t, tick.IsZero(), "a run has no planned time") {
		return errors.ErrUnsupported
	}
	if err := sleepUnder(ctx, time.Minute); err != nil {
		return err
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.finished = append(r.finished, tick.UTC().Format("15:04"))
	return nil
}

// replica returns a new replica. Its report ignores errors, because the tests judge by the finished runs.
func (r *reporters) replica(schedule holdfast.Schedule) reporter {
	l := r.server.Locker(holdfast.WithLogger(r.logger))
	r.t.Cleanup(func() { _ = l.Close() })
	s := &service{locker: l, schedule: schedule}
	if r.usesCatchUp {
		return reporter{s, func() { _ = catchUp(r.t.Context(), l, schedule, r.run) }}
	}
	s.writeReport = func(ctx context.Context) error { return r.run(ctx, holdfast.TickFrom(ctx)) }
	return reporter{s, s.report}
}

// deploy starts three replicas, and returns the runs that finish in the next ten minutes.
func (r *reporters) deploy(schedule holdfast.Schedule) []string {
	r.takeFinished()
	for range 3 {
		r.replica(schedule).start(r.t.Context())
	}
	time.Sleep(10 * time.Minute)
	return r.takeFinished()
}

func (r *reporters) takeFinished() (finished []string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	finished, r.finished = r.finished, nil
	return finished
}

// madeUpFor returns those of the missed runs that the recipe promises to make up for.
func (r *reporters) madeUpFor(missed ...string) []string {
	if r.usesCatchUp {
		return missed
	}
	return missed[len(missed)-1:]
}

// Deployments catch up on missed runs, and get no warning about time zones if there are none.
func TestManualCatchesUpAtTheStart(t *testing.T) {
	withBothRecipes(t, func(t *testing.T, r *reporters) {
		r.replica(everyHour{}).report()
		time.Sleep(20 * time.Minute)
		require.Empty(t, r.deploy(everyHour{}))
		require.NotContains(t, r.logs.String(), "time zone")
		time.Sleep(2 * time.Hour)
		require.Equal(t, r.madeUpFor("01:00", "02:00"), r.deploy(everyHour{}))
		require.Empty(t, r.deploy(everyHour{}))
	})
}

func TestManualCatchUpWithoutARecord(t *testing.T) {
	withBothRecipes(t, func(t *testing.T, r *reporters) {
		require.Empty(t, r.deploy(everyHour{}), "the job is new")
		first := r.replica(everyHour{})
		first.report()
		require.NoError(t, first.locker.ForgetTick(t.Context(), serviceName+"-report"))
		require.Empty(t, r.deploy(everyHour{}), "the record is lost")
	})
}

func TestManualCatchUpAfterAKilledFirstRun(t *testing.T) {
	for _, pause := range []time.Duration{0, 10 * time.Minute} { // The killed run's locks have expired only after the pause.
		withBothRecipes(t, func(t *testing.T, r *reporters) {
			killed := r.replica(everyHour{})
			go killed.report()
			time.Sleep(30 * time.Second)

			// Like a killed process, this one can neither release its locks nor record a failure.
			r.server.Refuse(errors.New("killed"))
			_ = killed.locker.Close()
			time.Sleep(10 * time.Second)
			r.server.Answer()
			require.NotEmpty(t, r.server.Locks())

			time.Sleep(pause)
			require.Equal(t, []string{"00:00"}, r.deploy(everyHour{}))
		})
	}
}

// The new replicas start while the job is running, and the old one is stopped afterwards.
func TestManualCatchUpInADeployment(t *testing.T) {
	withBothRecipes(t, func(t *testing.T, r *reporters) {
		old := r.replica(everyHour{})
		old.report()
		time.Sleep(59 * time.Minute)
		go old.report()
		synctest.Wait()
		time.AfterFunc(30*time.Second, func() { _ = old.locker.Close() })
		require.Equal(t, []string{"01:00"}, r.deploy(everyHour{}))
	})
}

func TestManualCatchUpWithAMovedSchedule(t *testing.T) {
	withBothRecipes(t, func(t *testing.T, r *reporters) {
		r.replica(everyHour{}).report()
		time.Sleep(20 * time.Minute)
		require.Empty(t, r.deploy(pastTheHour(-10*time.Minute)))
		require.Empty(t, r.deploy(pastTheHour(10*time.Minute)))

		// As the manual warns, catchUp applies the new schedule to the past.
		time.Sleep(time.Hour)
		require.Equal(t, r.madeUpFor("00:10", "01:10"), r.deploy(pastTheHour(10*time.Minute)))
	})
}

func TestManualCatchUpWithAScheduleThatEnds(t *testing.T) {
	withBothRecipes(t, func(t *testing.T, r *reporters) {
		shorter, schedule := hourlyUntil{time.Now()}, hourlyUntil{time.Now().Add(2 * time.Hour)}
		first := r.replica(schedule)
		first.report()
		time.Sleep(5 * time.Hour)
		require.Equal(t, r.madeUpFor("01:00", "02:00"), r.deploy(schedule))
		require.False(t, reportIsDue(t.Context(), first.locker, schedule))
		require.False(t, reportIsDue(t.Context(), first.locker, shorter))
	})
}

func TestManualCatchUpOutlastsAnOutage(t *testing.T) {
	withBothRecipes(t, func(t *testing.T, r *reporters) {
		r.replica(everyHour{}).report()
		time.Sleep(time.Hour)
		r.server.Refuse(errors.New("down"))
		time.AfterFunc(15*time.Second, r.server.Answer)
		require.Equal(t, []string{"01:00"}, r.deploy(everyHour{}))
	})
}

// storeWithoutJobs has only the methods that every store has.
type storeWithoutJobs struct{ holdfast.Store }

func TestManualCatchUpDoesNotRetryErrInvalid(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		unsupported, err := holdfast.NewWithStore(storeWithoutJobs{})
		require.NoError(t, err)
		defer unsupported.Close()

		stop, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		require.False(t, reportIsDue(stop, unsupported, everyHour{}))
		require.NoError(t, stop.Err(), "the check has waited")
	})
}
