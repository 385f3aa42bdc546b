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
	scanTimeout   = 5 * time.Second // for each call that goes through all keys
	detailTimeout = 3 * time.Second // for the calls about single keys, all together
	parallelCalls = 4

	// After a reading the store is left alone for restFactor times as long as the reading took.
	restFactor = 5
	minRest    = 2 * time.Second
	maxRest    = 30 * time.Second

	// outageMemory is for how long the page mentions an outage that it has seen.
	outageMemory = time.Minute

	// diagnoseEvery is long because Diagnose opens connections and writes probe keys.
	diagnoseEvery = 5 * time.Minute
)

// reader reads the store. The cache never calls it concurrently.
type reader struct {
	locker *holdfast.Locker
	config config

	history        history
	lastOutage     time.Time
	findsDeadlocks bool // the store is known to support Deadlocks
	jobs           background[[]holdfast.JobInfo]
	diagnosis      background[*holdfast.Diagnosis]
}

func newReader(locker *holdfast.Locker, cfg config) *reader {
	r := &reader{locker: locker, config: cfg}
	r.jobs.call = func(ctx context.Context) ([]holdfast.JobInfo, error) { return locker.Jobs(ctx) }
	r.diagnosis.call, r.diagnosis.every = locker.Diagnose, diagnoseEvery
	r.diagnosis.bad = func(d *holdfast.Diagnosis) bool { return d.Err() != nil }
	return r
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
	started     time.Time
	afterOutage bool // within outageMemory

	listing
	deadlocks result[[][]holdfast.DeadlockWait]
	leaders   map[string]result[holdfast.Leader]
	jobs      outcome[[]holdfast.JobInfo]
	diagnosis outcome[*holdfast.Diagnosis]

	inspectErr error // the first; such a lock has only what List returns
}

// read returns the current state of the store.
func (r *reader) read() *state {
	found := &reading{started: time.Now(), afterOutage: time.Since(r.lastOutage) < outageMemory}
	found.listing = listLocks(r.locker)
	if err := r.outage(found.listing); err != nil {
		r.lastOutage = time.Now()
		r.jobs.forget() // another server may come back
		r.diagnosis.forget()
		s := unavailableState(r.locker.Prefix(), err)
		if !found.timedOut { // the store may have scanned all keys before it refused one
			s.expires = time.Now().Add(restAfter(time.Since(found.started)))
		}
		return s
	}
	found.deadlocks = r.findDeadlocks(found.listing)
	r.readDetails(found)
	r.history.record(found, time.Now())
	took := time.Since(found.started)

	found.jobs, found.diagnosis = r.jobs.get(), r.diagnosis.get()
	if unsupported(found.listErr) && errors.Is(found.jobs.err, holdfast.ErrUnavailable) {
		return unavailableState(r.locker.Prefix(), found.jobs.err)
	}
	s := newState(found, &r.history, r.config)
	s.Prefix, s.Took = printable(r.locker.Prefix()), toMillis(took)
	s.expires = time.Now().Add(restAfter(took))
	return s
}

// restAfter returns for how long the store is left alone after a reading.
func restAfter(took time.Duration) time.Duration { return min(max(restFactor*took, minRest), maxRest) }

// outage returns an error if a listing is empty because the store does not answer.
func (r *reader) outage(l listing) error {
	switch {
	case l.listErr == nil || unsupported(l.listErr) || l.total > 0:
		return nil
	case !l.timedOut:
		return l.listErr
	}
	// A store with very many keys times out too, but it answers for a single key.
	ctx, cancel := context.WithTimeout(context.Background(), detailTimeout)
	defer cancel()
	_, err := r.locker.Inspect(ctx, "dashboard")
	if err != nil {
		return l.listErr
	}
	return nil
}

// findDeadlocks scans the store again, unless the listing shows that there can be no deadlock.
func (r *reader) findDeadlocks(l listing) (found result[[][]holdfast.DeadlockWait]) {
	if r.findsDeadlocks && l.listErr == nil && !l.holderWaits {
		return found
	}
	ctx, cancel := context.WithTimeout(context.Background(), scanTimeout)
	defer cancel()
	found.value, found.err = r.locker.Deadlocks(ctx)
	r.findsDeadlocks = !unsupported(found.err)
	return found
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
