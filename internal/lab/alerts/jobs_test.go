package alerts_test

// These stories have jobs of Repeat. Like all stories, they run on virtual time.

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast"
)

func (p *process) repeat(key string, schedule holdfast.Schedule, fn func(context.Context) error) {
	go p.locker.Repeat(p.ctx, key, schedule, fn) //nolint:errcheck // It ends with the process.
	synctest.Wait()
}

// failsAfter returns a job that succeeds for d from now on.
func failsAfter(d time.Duration) func(context.Context) error {
	breaks := time.Now().Add(d)
	return func(context.Context) error {
		if time.Now().After(breaks) {
			return errFailed
		}
		return nil
	}
}

// listed is a schedule with these times.
type listed []time.Time

func (l listed) Next(t time.Time) time.Time {
	for _, planned := range l {
		if planned.After(t) {
			return planned
		}
	}
	return time.Time{}
}

func (s *story) weekly() listed {
	first := s.began.Add(time.Hour)
	return listed{first, first.AddDate(0, 0, 7)}
}

func TestOneRuleForJobsOfEachPeriod(t *testing.T) {
	tellAll(t, map[string]func(*story){
		"an hourly job fails beside a weekly one": func(s *story) {
			s.repeat("cron:sync", holdfast.Every(time.Hour), failsAfter(90*time.Minute))
			s.repeat("cron:digest", s.weekly(), nothing)
			s.quietFor(4*60 + 10)
			s.after(10, "JobOverdue cron:sync")
			s.after(24*60, "JobOverdue cron:sync")
		},
		"a job never succeeds": func(s *story) {
			s.repeat("sync", holdfast.Every(10*time.Minute), fail)
			s.quietFor(2*60 + 20)
			s.after(10, "JobOverdue sync")
		},
		"an operator repeats the run": func(s *story) {
			s.repeat("digest", s.weekly(), fail)
			s.after(3*60+20, "JobOverdue digest")
			require.NoError(s.t, s.server.Locker(holdfast.WithPrefix("shop:")).Do(s.t.Context(), "digest", nothing, holdfast.OnSchedule(s.weekly())))
			s.after(12)
		},
		"a new job meets an outage before its first tick": func(s *story) {
			s.server.Refuse(errFailed)
			s.repeat("digest", s.weekly(), nothing)
			s.after(2)
			s.server.Answer()
			s.quietFor(3 * 60)
		},
		"the address is wrong": func(s *story) {
			s.server.Refuse(errFailed)
			s.repeat("digest", s.weekly(), nothing)
			s.after(20, "JobOverdue digest", "LocksUnavailable")
		},
		"a job of Do has the name of a healthy one": func(s *story) {
			s.keyless = true
			s.repeat("cron:sync", holdfast.Every(10*time.Minute), nothing)
			s.runDaily("cron:backup", fail)
			s.after(40, "JobOverdue")
		},
	})
}
