package otelholdfast

import (
	"context"
	"errors"
	"math"
	"reflect"
	"sync"
	"time"

	"go.opentelemetry.io/otel"
	"go.opentelemetry.io/otel/metric"

	"github.com/holdfast-go/holdfast"
)

// maxJobs bounds the memory of a process that makes up keys of jobs without end.
const maxJobs = 10_000

// maxAhead is how far in the future the time of a success may be reported. EachTick rounds to the nearest tick, so a
// healthy weekly job can be three and a half days ahead.
const maxAhead = 4 * 24 * time.Hour

// states is what the asynchronous instruments report: the state of jobs and leaders.
type states struct {
	keys nameSet // the keys that may be reported

	mu      sync.Mutex
	jobs    map[job]successes
	leaders map[subject]leader
}

// subject identifies a series of jobs or elections. Without a key it stands for all of that name.
type subject struct{ name, key string }

func (s subject) attributes() metric.MeasurementOption {
	if s.key == "" {
		return metric.WithAttributes(nameKey.String(s.name))
	}
	return metric.WithAttributes(nameKey.String(s.name), keyKey.String(s.key))
}

type job struct {
	subject subject
	key     string // It tells apart the jobs of a subject that has no key.
}

// successes is what this process knows of the successes of a job.
type successes struct {
	latest   time.Time // what the gauge reports
	misdated time.Time // a success that the Locker has warned of, because it is in the future and makes calls skip the job
}

// afterCall returns what is known once a call has ended at now, and has found the success recorded. tick is that of
// the call, or zero if the call was skipped at once.
func (s successes) afterCall(recorded, tick, now time.Time) successes {
	horizon := now.Add(maxAhead)

	// This host's own clock was wrong when it saw the latest success, and has been set back since.
	if s.latest.After(horizon) {
		s.latest = time.Time{}
	}

	// A time beyond the horizon would silence the alert JobOverdue, so it is never reported. It comes from a wrong clock,
	// or from EachTick with a long period. The job is up to date only if that success is the one of this call's tick.
	if recorded.After(horizon) {
		isOfAnotherTick := recorded.Equal(s.misdated) || tick.After(recorded)
		if isOfAnotherTick {
			return s
		}
		recorded = now
	}

	// The gauge does not go back: a slow call may have read the record earlier, or the record may have expired.
	if recorded.After(s.latest) {
		s.latest = recorded
	}
	return s
}

// leader counts the calls of Lead that are in progress, and those of them that lead.
type leader struct{ campaigns, terms int64 }

// statesByMeter lets all calls of Instrument for one meter share their states. With a callback each, two jobs of one
// name would overwrite each other's series, and a process that makes many Lockers would keep a callback for each.
var statesByMeter sync.Map

// statesOf returns the states that a meter reports.
func statesOf(meter metric.Meter) *states {
	s := &states{jobs: make(map[job]successes), leaders: make(map[subject]leader)}
	if reflect.ValueOf(meter).Comparable() {
		if known, found := statesByMeter.LoadOrStore(meter, s); found {
			return known.(*states)
		}
	}
	lastSuccess, jobErr := meter.Float64ObservableGauge("holdfast.job.last_success", metric.WithUnit("s"),
		metric.WithDescription("Planned time of a job's latest success, since the Unix epoch; 0 if there is none."))
	leads, leaderErr := meter.Int64ObservableUpDownCounter("holdfast.leader", metric.WithUnit("{leader}"),
		metric.WithDescription("1 while this process leads, 0 while it is a candidate."))
	lastSuccessByKey, jobKeyErr := meter.Float64ObservableGauge("holdfast.job.last_success_by_key", metric.WithUnit("s"),
		metric.WithDescription("The same as holdfast.job.last_success, for each key."))
	leadsByKey, leaderKeyErr := meter.Int64ObservableUpDownCounter("holdfast.leader_by_key", metric.WithUnit("{leader}"),
		metric.WithDescription("The same as holdfast.leader, for each key."))
	_, err := meter.RegisterCallback(func(_ context.Context, o metric.Observer) error {
		oldest, terms := s.snapshot()
		for subj, seconds := range byName(oldest, math.Min) {
			o.ObserveFloat64(lastSuccess, seconds, subj.attributes())
		}
		for subj, seconds := range byKey(oldest) {
			o.ObserveFloat64(lastSuccessByKey, seconds, subj.attributes())
		}
		for subj, n := range byName(terms, func(a, b int64) int64 { return a + b }) {
			o.ObserveInt64(leads, n, subj.attributes())
		}
		for subj, n := range byKey(terms) {
			o.ObserveInt64(leadsByKey, n, subj.attributes())
		}
		return nil
	}, lastSuccess, leads, lastSuccessByKey, leadsByKey)
	if err := errors.Join(jobErr, leaderErr, jobKeyErr, leaderKeyErr, err); err != nil {
		otel.Handle(err)
	}
	return s
}

// recordJob notes the end of a call for tick, which is zero if it is not known.
func (s *states) recordJob(subj subject, status holdfast.JobStatus, tick time.Time) {
	s.updateJob(job{subj, status.Key}, func(known successes) successes {
		return known.afterCall(status.LastSuccess, tick, time.Now().Round(0))
	})
}

// recordMisdated notes that a success in the future has made a call skip its job.
func (s *states) recordMisdated(subj subject, key string, success time.Time) {
	s.updateJob(job{subj, key}, func(known successes) successes {
		known.misdated = success
		return known
	})
}

func (s *states) updateJob(id job, update func(successes) successes) {
	s.mu.Lock()
	defer s.mu.Unlock()
	known, ok := s.jobs[id]
	if ok || len(s.jobs) < maxJobs {
		s.jobs[id] = update(known)
	}
}

// addLeader changes the counts of a subject. A subject for which nobody campaigns has no series.
func (s *states) addLeader(subj subject, change leader) {
	s.mu.Lock()
	defer s.mu.Unlock()
	sum := leader{s.leaders[subj].campaigns + change.campaigns, s.leaders[subj].terms + change.terms}
	s.leaders[subj] = sum
	if sum == (leader{}) {
		delete(s.leaders, subj)
	}
}

// snapshot returns for each subject the oldest success of its jobs, in seconds since the Unix epoch, and its terms.
func (s *states) snapshot() (oldest map[subject]float64, terms map[subject]int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	oldest, terms = make(map[subject]float64), make(map[subject]int64)
	for job, known := range s.jobs {
		seconds := 0.0
		if !known.latest.IsZero() {
			seconds = float64(known.latest.UnixMilli()) / 1000
		}
		if other, ok := oldest[job.subject]; !ok || seconds < other {
			oldest[job.subject] = seconds
		}
	}
	for subj, l := range s.leaders {
		terms[subj] = l.terms
	}
	return oldest, terms
}

// byName merges the values of each name.
func byName[V int64 | float64](values map[subject]V, merge func(V, V) V) map[subject]V {
	merged := make(map[subject]V)
	for subj, value := range values {
		subj.key = ""
		if known, ok := merged[subj]; ok {
			value = merge(known, value)
		}
		merged[subj] = value
	}
	return merged
}

// byKey returns the values of the names whose subjects all have keys. The rules in alerts.yml rely on getting all keys
// of a name or none: they would miss the success or the leader of a key that is left out.
func byKey[V int64 | float64](values map[subject]V) map[subject]V {
	keyed := make(map[subject]V)
	for subj, value := range values {
		if _, incomplete := values[subject{name: subj.name}]; !incomplete {
			keyed[subj] = value
		}
	}
	return keyed
}
