package dashboard

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"time"

	"github.com/holdfast-go/holdfast"
)

type job struct {
	Key         name    `json:"key"`
	Problem     problem `json:"problem,omitempty"`
	LastTick    string  `json:"lastTick,omitempty"`
	Age         millis  `json:"age"` // negative if LastTick is in the future
	MaxAge      millis  `json:"maxAge,omitempty"`
	LastFailure string  `json:"lastFailure,omitempty"` // only if no success has followed
	RunningOn   string  `json:"runningOn,omitempty"`
}

// The problems of jobs.
const (
	failingJob    problem = "failingJob"
	overdueJob    problem = "overdueJob"
	unfinishedJob problem = "unfinishedJob" // it was begun, is not running, and has neither succeeded nor failed
)

// jobsCall returns a call that reads all jobs that are found or named, sorted by key.
func (r *reader) jobsCall(l listing) func(context.Context) ([]holdfast.JobInfo, error) {
	read := r.locker.Jobs
	if r.scanner != nil {
		survey, locks := r.scanner.survey, l.all()
		read = func(ctx context.Context, keys ...string) ([]holdfast.JobInfo, error) {
			return survey.Jobs(ctx, locks, keys...)
		}
	}
	return func(ctx context.Context) ([]holdfast.JobInfo, error) {
		all, err := read(ctx)
		if err != nil && !unsupported(err) {
			return nil, err
		}
		missing := maps.Clone(r.config.maxAges)
		for _, j := range all {
			delete(missing, j.Key)
		}
		if len(missing) == 0 {
			return all, err
		}
		named, err := read(ctx, slices.Collect(maps.Keys(missing))...)
		all = append(all, named...)
		slices.SortFunc(all, func(a, b holdfast.JobInfo) int { return cmp.Compare(a.Key, b.Key) })
		return all, err
	}
}

// job returns the job with this key, if the reading has it.
func (r *reading) job(key string) (holdfast.JobInfo, bool) {
	at, found := slices.BinarySearchFunc(r.jobs.value, key, func(j holdfast.JobInfo, key string) int { return cmp.Compare(j.Key, key) })
	if !found {
		return holdfast.JobInfo{}, false
	}
	return r.jobs.value[at], true
}

// jobsOf returns all jobs, those with a problem first.
func jobsOf(found *reading, cfg config) []job {
	var troubled, healthy []job
	for _, j := range found.jobs.value {
		view := job{
			Key:       nameOf(j.Key),
			Problem:   problemOfJob(j, cfg.maxAges[j.Key]),
			LastTick:  tickText(j.LastTick),
			Age:       millis(j.Age.Milliseconds()),
			MaxAge:    toMillis(cfg.maxAges[j.Key]),
			RunningOn: printable(j.Holder),
		}
		if view.Problem == failingJob {
			view.LastFailure = tickText(j.LastFailure)
		}
		if view.Problem == "" {
			healthy = append(healthy, view)
		} else {
			troubled = append(troubled, view)
		}
	}
	return slices.Concat(troubled, healthy)
}

// problemOfJob judges a job; maxAge is 0 if it has none. A success far in the future may keep it from running.
func problemOfJob(j holdfast.JobInfo, maxAge time.Duration) problem {
	switch {
	case j.LastFailure.After(j.LastTick):
		return failingJob
	case maxAge > 0 && (j.LastTick.IsZero() || j.Age.Abs() > maxAge):
		return overdueJob
	case j.LastTick.IsZero() && j.Holder == "":
		return unfinishedJob
	}
	return ""
}

func tickText(tick time.Time) string {
	if tick.IsZero() {
		return ""
	}
	return tick.UTC().Format(time.RFC3339)
}
