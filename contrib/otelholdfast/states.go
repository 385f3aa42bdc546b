package otelholdfast

import (
	"context"
	"errors"
	"maps"
	"reflect"
	"sync"
	"time"

	"go.opentelemetry.io/otel"
	"go.opentelemetry.io/otel/metric"

	"github.com/holdfast-go/holdfast"
)

// maxJobs bounds the memory of a process that makes up keys of jobs without end.
const maxJobs = 10_000

// states is what the asynchronous instruments report: the state of jobs and leaders.
type states struct {
	mu      sync.Mutex
	jobs    map[job]time.Time // the latest success
	leaders map[string]leader // by name
}

type job struct{ name, key string }

// leader counts the calls of Lead that are in progress, and those of them that lead.
type leader struct{ campaigns, terms int64 }

// statesByMeter lets all calls of Instrument for one meter share their states. With a callback each, two jobs of one
// name would overwrite each other's series, and a process that makes many Lockers would keep a callback for each.
var statesByMeter sync.Map

// statesOf returns the states that a meter reports.
func statesOf(meter metric.Meter) *states {
	s := &states{jobs: make(map[job]time.Time), leaders: make(map[string]leader)}
	if reflect.ValueOf(meter).Comparable() {
		if known, found := statesByMeter.LoadOrStore(meter, s); found {
			return known.(*states)
		}
	}
	lastSuccess, jobErr := meter.Float64ObservableGauge("holdfast.job.last_success", metric.WithUnit("s"),
		metric.WithDescription("Planned time of a job's latest success, since the Unix epoch; 0 if there is none."))
	leads, leaderErr := meter.Int64ObservableUpDownCounter("holdfast.leader", metric.WithUnit("{leader}"),
		metric.WithDescription("1 while this process leads, 0 while it is a candidate."))
	_, err := meter.RegisterCallback(func(_ context.Context, o metric.Observer) error {
		oldest, leaders := s.snapshot()
		for name, at := range oldest {
			seconds := 0.0
			if !at.IsZero() {
				seconds = float64(at.UnixMilli()) / 1000
			}
			o.ObserveFloat64(lastSuccess, seconds, metric.WithAttributes(nameKey.String(name)))
		}
		for name, l := range leaders {
			o.ObserveInt64(leads, l.terms, metric.WithAttributes(nameKey.String(name)))
		}
		return nil
	}, lastSuccess, leads)
	if err := errors.Join(jobErr, leaderErr, err); err != nil {
		otel.Handle(err)
	}
	return s
}

func (s *states) recordJob(name string, status holdfast.JobStatus) {
	s.mu.Lock()
	defer s.mu.Unlock()
	id := job{name, status.Key}
	known, ok := s.jobs[id]
	switch {
	case !ok && len(s.jobs) >= maxJobs:
	case ok && status.LastSuccess.Before(known): // a slow call read the record earlier, or it has expired
	default:
		s.jobs[id] = status.LastSuccess
	}
}

// addLeader changes the counts of a name. A name for which nobody campaigns has no series.
func (s *states) addLeader(name string, change leader) {
	s.mu.Lock()
	defer s.mu.Unlock()
	sum := leader{s.leaders[name].campaigns + change.campaigns, s.leaders[name].terms + change.terms}
	s.leaders[name] = sum
	if sum == (leader{}) {
		delete(s.leaders, name)
	}
}

// snapshot returns the leaders, and for each name of jobs the oldest success, so that a healthy job cannot hide a
// failing one.
func (s *states) snapshot() (oldest map[string]time.Time, leaders map[string]leader) {
	s.mu.Lock()
	defer s.mu.Unlock()
	oldest = make(map[string]time.Time)
	for job, lastSuccess := range s.jobs {
		if at, ok := oldest[job.name]; !ok || lastSuccess.Before(at) {
			oldest[job.name] = lastSuccess
		}
	}
	return oldest, maps.Clone(s.leaders)
}
