package gocronlock_test

import (
	"context"
	"fmt"
	"log/slog"
	"runtime"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
	"weak"

	"github.com/go-co-op/gocron/v2"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/contrib/gocronlock"
	"github.com/holdfast-go/holdfast/holdfasttest"
)

// process is a scheduler whose jobs all have the same function.
type process struct {
	gocron.Scheduler
	t      *testing.T
	server *holdfasttest.Server
	locker *holdfast.Locker
	log    logLines
	runs   atomic.Int32
}

func newProcess(t *testing.T, server *holdfasttest.Server) *process {
	s, err := gocron.NewScheduler()
	require.NoError(t, err)
	p := &process{Scheduler: s, t: t, server: server, locker: replica(t, server), log: make(logLines, 1000)}
	t.Cleanup(func() { assert.NoError(t, s.Shutdown()) })
	s.Start()
	return p
}

func (p *process) newLocker(tick holdfast.Option, opts ...holdfast.Option) gocron.JobOption {
	l := gocronlock.NewLocker(p.locker, tick, opts...)
	l.Logger = slog.New(slog.NewTextHandler(p.log, nil))
	return gocron.WithDistributedJobLocker(l)
}

func (p *process) work(ctx context.Context, takes time.Duration) {
	p.runs.Add(1)
	select {
	case <-ctx.Done():
	case <-time.After(takes):
	}
}

func (p *process) add(spec string, takes time.Duration, opts ...gocron.JobOption) gocron.Job {
	job, err := p.NewJob(gocron.CronJob(spec, true), gocron.NewTask(p.work, takes), opts...)
	require.NoError(p.t, err)
	return job
}

// count returns how many of the lines that were logged so far contain text.
func (l logLines) count(text string) (n int) {
	for len(l) > 0 {
		if strings.Contains(<-l, text) {
			n++
		}
	}
	return n
}

const everyMinute = "0 * * * * *"

func TestSharedNameIsLoggedOnce(t *testing.T) {
	wait := holdfast.WithWait(time.Hour)
	for name, c := range map[string]struct {
		takes    time.Duration
		tick     holdfast.Option
		opts     []holdfast.Option
		separate bool // Each job has its own Locker.
	}{
		"EachTick":              {tick: holdfast.EachTick(time.Minute), takes: time.Second},
		"jobs without duration": {tick: holdfast.EachTick(time.Minute)},
		"OnSchedule and a wait": {tick: eachMinute(t), opts: []holdfast.Option{wait}, takes: time.Second},
		"a Locker for each job": {tick: eachMinute(t), opts: []holdfast.Option{wait, holdfast.WithPrefix("p:")}, separate: true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				p := newProcess(t, new(holdfasttest.Server))
				locker := p.newLocker(c.tick, c.opts...)
				p.add(everyMinute, c.takes, locker)
				if c.separate {
					locker = p.newLocker(c.tick, c.opts...)
				}
				p.add(everyMinute, c.takes, locker)
				synctest.Sleep(3*time.Minute + 30*time.Second)
				require.EqualValues(t, 3, p.runs.Load())
				require.Equal(t, 1, p.log.count("gocron.WithName"))
			})
		})
	}
}

func TestHealthyJobsGetNoWarningAboutNames(t *testing.T) {
	tick, wait := eachMinute(t), holdfast.WithWait(time.Hour)
	for name, addJobs := range map[string]func(*process){
		"own names": func(p *process) {
			locker := p.newLocker(tick, wait)
			for tenant := range 3 {
				p.add(everyMinute, time.Second, locker, gocron.WithName(fmt.Sprint("bill:", tenant)))
			}
		},
		"own prefixes": func(p *process) {
			for tenant := range 3 {
				p.add(everyMinute, time.Second, p.newLocker(tick, holdfast.WithFencing(), holdfast.WithPrefix(fmt.Sprint(tenant, ":")), wait))
			}
		},
		"no prefix beside that of the Locker": func(p *process) {
			p.locker = p.server.Locker(holdfast.WithPrefix("shop:"))
			p.t.Cleanup(func() { _ = p.locker.Close() })
			p.add(everyMinute, time.Second, p.newLocker(tick))
			p.add(everyMinute, time.Second, p.newLocker(tick, holdfast.WithPrefix("")))
		},
		"own times": func(p *process) {
			locker := p.newLocker(holdfast.EachTick(time.Second))
			p.add("0 * * * * *", 900*time.Millisecond, locker)
			p.add("1 * * * * *", 0, locker)
		},
		"overrun":             func(p *process) { p.add(everyMinute, 2*time.Minute, p.newLocker(tick)) },
		"overrun with a wait": func(p *process) { p.add(everyMinute, 2*time.Minute, p.newLocker(tick, wait)) },
		"run by hand": func(p *process) {
			job := p.add(everyMinute, time.Second, p.newLocker(tick))
			require.NoError(p.t, job.RunNow())
			require.NoError(p.t, job.RunNow())
		},
		"update": func(p *process) {
			locker, now := p.newLocker(tick), gocron.WithStartAt(gocron.WithStartImmediately())
			job := p.add(everyMinute, 0, locker, now)
			synctest.Wait()
			_, err := p.Update(job.ID(), gocron.CronJob(everyMinute, true), gocron.NewTask(p.work, time.Second), locker, now)
			require.NoError(p.t, err)
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var server holdfasttest.Server
				first, second := newProcess(t, &server), newProcess(t, &server)
				addJobs(first)
				addJobs(second)
				synctest.Sleep(10*time.Minute + 30*time.Second)
				require.NotZero(t, first.runs.Load()+second.runs.Load())
				require.Zero(t, first.log.count("WithName")+second.log.count("WithName"))
			})
		})
	}
}

func TestNameIsForgottenWithItsJob(t *testing.T) {
	var locker weak.Pointer[holdfast.Locker]
	synctest.Test(t, func(t *testing.T) {
		l, _ := holdfasttest.New()
		defer l.Close()
		locker = weak.Make(l)
		lock, err := gocronlock.NewLocker(l, eachMinute(t)).Lock(t.Context(), "report")
		require.NoError(t, err)
		require.NoError(t, lock.Unlock(t.Context()))
	})
	require.Eventually(t, func() bool { runtime.GC(); return locker.Value() == nil }, time.Minute, time.Millisecond)
}
