package holdfast

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/holdfast-go/holdfast/internal/identity"
	"github.com/holdfast-go/holdfast/store"
)

// Schedule is the planned times of a job. The schedules of robfig/cron implement it.
type Schedule interface {
	// Next returns the first planned time after t, or the zero time if there is none. t is in the local time
	// zone. Next must be safe for concurrent use, and return the same on all replicas.
	Next(t time.Time) time.Time
}

// OnSchedule makes [Locker.Do] run a job once for each planned time of s, however many replicas call it.
// It starts no timer: call Do from your scheduler.
//
// A call is for the latest planned time by the server's clock, its tick, which [TickFrom] returns. A call that is
// early by at most 30 seconds, and by at most a quarter of the interval, is for the coming one. Do returns
// [ErrTickSkipped] if the tick has succeeded or is running elsewhere. After a failure or a crash, the next call for
// the tick runs it. A success is remembered until 400 days after the next planned time.
//
// The function runs under the lock of the job's own key, so it excludes the previous run and plain locks on that key.
// Do waits for those, for another replica and for a failing server only as long as [WithWait] says. It logs a tick
// that is skipped because the key is held, planned times that have passed without a success, and a job's first call
// that is skipped far from any planned time.
//
// A schedule that has no planned time, does not advance, or counts from the time of the call, as "@every 1h"
// does, is refused with [ErrInvalid]. Only Do takes this option.
func OnSchedule(s Schedule) Option {
	return optionFunc(func(c *config) error {
		if s == nil {
			return invalid("OnSchedule: nil schedule")
		}
		c.tick, c.tickEvery, c.schedule = time.Time{}, 0, s
		_, err := plannedAt(s, time.Now())
		return err
	})
}

// maxEarly is how far a timer may be ahead of the server's clock.
const maxEarly = 30 * time.Second

// plannedAt returns the tick of a call at now, or the zero time if that is before the first planned time.
func plannedAt(s Schedule, now time.Time) (time.Time, error) {
	latest, err := latestPlanned(s, now)
	if err != nil {
		return time.Time{}, err
	}
	coming, err := nextPlanned(s, cmp.Or(latest, now))
	switch {
	case err != nil:
		return time.Time{}, err
	case latest.IsZero() && coming.IsZero():
		return time.Time{}, invalid("OnSchedule: the schedule never fires")
	case coming.IsZero():
		return latest, nil
	}
	early := maxEarly
	if !latest.IsZero() {
		interval := coming.Sub(latest)
		if interval < minTTL {
			return time.Time{}, invalid("OnSchedule: the planned times are %v apart: must be at least %v", interval, minTTL)
		}
		if again := s.Next(latest.Add(min(interval/2, time.Second)).Local()); !again.Equal(coming) {
			return time.Time{}, invalid("OnSchedule: the schedule counts from the time of the call, so replicas cannot agree on it; for a period use EachTick")
		}
		early = min(early, interval/4)
	}
	if coming.Sub(now) <= early {
		return coming, nil
	}
	return latest, nil
}

// latestPlanned returns the latest planned time that is not after now, or the zero time if the last ten years have
// none. A schedule only looks forward, so this searches in growing steps for any such time, and then bisects.
func latestPlanned(s Schedule, now time.Time) (latest time.Time, err error) {
	limit := now // no planned time is after limit and not after now
	for back := time.Second; latest.IsZero(); back *= 2 {
		if back > 2*maxTTL {
			return time.Time{}, nil
		}
		latest, err = nextPlannedUntil(s, now.Add(-back), now)
		if err != nil {
			return time.Time{}, err
		}
	}
	for {
		next, err := nextPlannedUntil(s, latest, now)
		if next.IsZero() {
			return latest, err
		}
		middle := next.Add(max(0, limit.Sub(next)/2))
		latest, err = nextPlannedUntil(s, middle, now)
		if err != nil {
			return time.Time{}, err
		}
		if latest.IsZero() {
			latest, limit = next, middle
		}
	}
}

// nextPlannedUntil is nextPlanned, but returns the zero time in place of one that is after end.
func nextPlannedUntil(s Schedule, t, end time.Time) (time.Time, error) {
	next, err := nextPlanned(s, t)
	if next.After(end) {
		return time.Time{}, nil
	}
	return next, err
}

// nextPlanned calls s.Next, and checks that the result is after t.
func nextPlanned(s Schedule, t time.Time) (time.Time, error) {
	next := s.Next(t.Local())
	if !next.IsZero() && !next.After(t) {
		return time.Time{}, invalid("OnSchedule: the schedule does not advance: after %s comes %s", tickText(t), tickText(next))
	}
	return next, nil
}

// plannedAfter returns the planned time after a tick, which is truncated to the millisecond.
func plannedAfter(s Schedule, tick time.Time) time.Time {
	return s.Next(tick.Add(time.Millisecond - 1).Local()).Truncate(time.Millisecond)
}

// JobInfo is the state of a job that runs with [OnSchedule], [ForTick] or [EachTick].
type JobInfo struct {
	Key      string        // without the prefix of the Locker
	LastTick time.Time     // the latest tick that has succeeded; zero: none is remembered
	Age      time.Duration // since LastTick, by the server's clock; negative if that is in the future
	Holder   string        // who runs the job now; "": nobody

	// LastFailure is the latest tick whose function has returned an error or panicked; zero: none is remembered.
	// The job is failing if that is after LastTick. A failure is remembered as long as a success.
	LastFailure time.Time
}

// Jobs returns the state of the jobs with these keys, sorted by key. Without keys it returns all jobs under the
// Locker's prefix that have been attempted or are running. A monitor should name its jobs: one whose records have
// expired is not among all. Jobs scans the server's keys as [Locker.List] does, and changes nothing; [Survey.Jobs] needs no scan.
//
// On etcd and ZooKeeper, Holder is known only for OnSchedule.
// Errors: [ErrUnavailable]; [ErrInvalid], also for a store that cannot remember ticks or, without keys, list them.
func (l *Locker) Jobs(ctx context.Context, keys ...string) ([]JobInfo, error) {
	if err := l.check(ctx); err != nil {
		return nil, err
	}
	listsAll := len(keys) == 0
	if !supports[store.TickStore](l) || (listsAll && !supports[store.TickLister](l)) {
		return nil, unsupported("Jobs")
	}
	tickHolders := make(map[string]string)
	if supports[store.Inspector](l) {
		for info, err := range l.List(ctx, "?*"+tickInfix+"*") {
			if err != nil {
				return nil, err
			}
			addTickHolder(tickHolders, info)
		}
	}
	return l.jobs(ctx, keys, tickHolders, func(ctx context.Context) ([]string, error) {
		return l.store.(store.TickLister).ListTicks(ctx, l.config.prefix)
	})
}

// parallelJobs is how many jobs are read at once.
const parallelJobs = 16

// jobs reads the jobs with these keys. Without keys it reads those that are running, and those whose records listTicks returns.
func (l *Locker) jobs(ctx context.Context, keys []string, tickHolders map[string]string, listTicks func(context.Context) ([]string, error)) ([]JobInfo, error) {
	listsAll := len(keys) == 0
	if listsAll {
		recorded, err := l.recordedJobs(ctx, listTicks)
		if err != nil {
			return nil, err
		}
		keys = slices.AppendSeq(recorded, maps.Keys(tickHolders))
	}
	var jobs []JobInfo
	for batch := range slices.Chunk(slices.Compact(slices.Sorted(slices.Values(keys))), parallelJobs) {
		infos, recorded, errs := make([]JobInfo, len(batch)), make([]bool, len(batch)), make([]error, len(batch))
		var wg sync.WaitGroup
		for i, key := range batch {
			wg.Go(func() { infos[i], recorded[i], errs[i] = l.jobInfo(ctx, key) }) // ends with ctx
		}
		wg.Wait()
		if err := cmp.Or(errs...); err != nil {
			return nil, err
		}
		for i, info := range infos {
			info.Holder = cmp.Or(info.Holder, tickHolders[info.Key])
			if !listsAll || recorded[i] || info.Holder != "" {
				jobs = append(jobs, info)
			}
		}
	}
	return jobs, nil
}

// listJobsLimit bounds the listing of records, which may have to scan millions of keys.
const listJobsLimit = 5 * time.Minute

// recordedJobs returns the keys of the jobs that have a record.
func (l *Locker) recordedJobs(ctx context.Context, listTicks func(context.Context) ([]string, error)) (keys []string, err error) {
	var records []string
	_, err = l.run(&call{op: opOther, caller: ctx, stop: ctx.Done(), limit: listJobsLimit, other: func(ctx context.Context) (err error) {
		records, err = listTicks(ctx)
		return err
	}})
	if err != nil {
		return nil, failed(ctx, "list the jobs with the prefix", l.config.prefix, err)
	}
	for _, full := range records {
		key := strings.TrimSuffix(strings.TrimPrefix(full, l.config.prefix), failureSuffix)
		if key != "" && !strings.HasSuffix(key, ownRecordSuffix) {
			keys = append(keys, key)
		}
	}
	return keys, nil
}

// addTickHolder adds a lock's holder under the key of its job, if it is the lock of a tick.
func addTickHolder(holders map[string]string, info LockInfo) {
	at := strings.LastIndex(info.Key, tickInfix)
	if at <= 0 || identity.GivenUp(info.Owner) {
		return
	}
	_, err := time.Parse(time.RFC3339Nano, info.Key[at+len(tickInfix):])
	if err == nil {
		holders[info.Key[:at]] = info.Holder
	}
}

// jobInfo reads the records of a job, and the holder of its key. recorded reports whether it has any record.
func (l *Locker) jobInfo(ctx context.Context, key string) (info JobInfo, recorded bool, err error) {
	full, err := l.config.fullKey(key)
	if err != nil {
		return JobInfo{}, false, err
	}
	last, now, err := l.lastTick(ctx, full, attemptLimit)
	if err != nil {
		return JobInfo{}, false, failed(ctx, "read the latest tick of", key, err)
	}
	failure, _, err := l.lastTick(ctx, full+failureSuffix, attemptLimit)
	if err != nil {
		return JobInfo{}, false, failed(ctx, "read the latest failure of", key, err)
	}
	info = JobInfo{Key: key, LastTick: last}
	if !last.IsZero() {
		info.Age = now.Sub(last)
	}
	if !failure.Equal(attempted) {
		info.LastFailure = failure
	}
	if supports[store.LeaderReader](l) {
		holder, err := l.Leader(ctx, key)
		if err != nil && !errors.Is(err, ErrNotHeld) {
			return JobInfo{}, false, err
		}
		info.Holder = holder.Holder
	}
	return info, !last.IsZero() || !failure.IsZero(), nil
}

// ForgetTick deletes a job's records, such as those of a retired job, or a success that a wrong clock has put into the future.
// The next call of Do runs the job, even if its tick has succeeded. A job without a record is no error.
// On a majority, a server that is down keeps its copy and spreads it when it is back.
//
// Errors: [ErrUnavailable]; [ErrInvalid], also for a store that cannot forget ticks.
func (l *Locker) ForgetTick(ctx context.Context, key string) error {
	if _, err := need[store.TickForgetter](ctx, l, "ForgetTick"); err != nil {
		return err
	}
	full, err := l.config.fullKey(key)
	if err != nil {
		return err
	}
	for _, record := range []string{full + failureSuffix, full + ownRecordSuffix, full} {
		err := l.forgetTick(ctx, record, time.Time{})
		if err != nil {
			return failed(ctx, "forget the latest tick of", key, err)
		}
	}
	l.updateIndex(ctx, func(ctx context.Context) { l.redis.UnindexJob(ctx, l.config.prefix, key) })
	return nil
}
