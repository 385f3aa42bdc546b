package dashboard

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/holdfast-go/holdfast"
)

const (
	scanTimeout   = 5 * time.Second // for the calls that go through all keys
	detailTimeout = 3 * time.Second // for the calls about single keys, all together
	parallelCalls = 4

	// After a reading the store is left alone for restFactor times as long as the reading took.
	restFactor = 5
	minRest    = 2 * time.Second
	maxRest    = 30 * time.Second
)

// reader reads the store. The cache never calls it concurrently.
type reader struct {
	locker *holdfast.Locker
	config config

	history history
	doctor  doctor
}

// result is what a call of the Locker has returned.
type result[T any] struct {
	value T
	err   error
}

// unsupported reports whether an error says that the store lacks a feature.
func unsupported(err error) bool { return errors.Is(err, holdfast.ErrInvalid) }

// reading is one look at the store. Each part may have failed by itself.
type reading struct {
	started time.Time

	listing
	deadlocks result[[][]holdfast.DeadlockWait]
	jobs      result[[]holdfast.JobInfo]
	leaders   map[string]result[holdfast.Leader]
	diagnosis diagnosis

	inspectErr error // the first; such a lock has only what List returns
}

// read returns the current state of the store.
func (r *reader) read() *state {
	found := &reading{started: time.Now()}
	r.scan(found)
	if err := r.outage(found); err != nil {
		r.doctor.forget() // another server may come back
		return unavailableState(r.locker.Prefix(), err)
	}
	r.readDetails(found)
	r.history.record(found, time.Now())
	took := time.Since(found.started)
	found.diagnosis = r.doctor.diagnosis() // after the scan, which would list its probe lock

	s := newState(found, &r.history, r.config)
	s.Prefix = printable(r.locker.Prefix())
	s.expires = time.Now().Add(min(max(restFactor*took, minRest), maxRest))
	return s
}

// scan makes the calls that go through all keys.
func (r *reader) scan(found *reading) {
	ctx, cancel := context.WithTimeout(context.Background(), scanTimeout)
	defer cancel()
	var wg sync.WaitGroup
	wg.Go(func() { found.listing = listLocks(ctx, r.locker) })
	wg.Go(func() { found.deadlocks.value, found.deadlocks.err = r.locker.Deadlocks(ctx) })
	wg.Go(func() { found.jobs.value, found.jobs.err = r.locker.Jobs(ctx) })
	wg.Wait()
}

// outage returns an error if the scan has found nothing because the store does not answer.
func (r *reader) outage(found *reading) error {
	switch {
	case found.listErr == nil || found.total > 0:
		return nil
	case unsupported(found.listErr):
		if unsupported(found.jobs.err) {
			return nil
		}
		return found.jobs.err
	case !found.timedOut:
		return found.listErr
	}
	// A store with very many keys times out too, but it answers for a single key.
	ctx, cancel := context.WithTimeout(context.Background(), detailTimeout)
	defer cancel()
	_, err := r.locker.Inspect(ctx, "dashboard")
	return err
}

// readDetails adds what List does not return: labels, exact ages, and leaders.
func (r *reader) readDetails(found *reading) {
	ctx, cancel := context.WithTimeout(context.Background(), detailTimeout)
	defer cancel()

	keys := slices.Collect(maps.Keys(found.locks))
	for _, cycle := range first(found.deadlocks.value, maxDeadlocks) {
		for _, wait := range first(cycle, maxSteps) {
			keys = append(keys, wait.Key)
		}
	}
	leaderKeys := slices.Clone(r.config.leaders)
	for key, inspected := range callEach(ctx, keys, r.locker.Inspect) {
		switch info := inspected.value; {
		case inspected.err != nil:
			found.inspectErr = cmp.Or(found.inspectErr, inspected.err)
		case info.Free():
			delete(found.locks, key)
		default:
			found.locks[key] = info
			if info.Holders[0].Leads {
				leaderKeys = append(leaderKeys, key)
			}
		}
	}
	found.leaders = callEach(ctx, leaderKeys, r.locker.Leader)
}

// callEach calls fn once for each distinct key, a few at a time.
func callEach[T any](ctx context.Context, keys []string, fn func(context.Context, string) (T, error)) map[string]result[T] {
	var (
		mu      sync.Mutex
		wg      sync.WaitGroup
		results = make(map[string]result[T])
		slots   = make(chan struct{}, parallelCalls)
	)
	for _, key := range slices.Compact(slices.Sorted(slices.Values(keys))) {
		slots <- struct{}{}
		wg.Go(func() {
			defer func() { <-slots }()
			value, err := fn(ctx, key)
			mu.Lock()
			defer mu.Unlock()
			results[key] = result[T]{value, err}
		})
	}
	wg.Wait()
	return results
}
