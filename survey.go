package holdfast

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/holdfast-go/holdfast/internal/fault"
	"github.com/holdfast-go/holdfast/internal/job"
	"github.com/holdfast-go/holdfast/internal/redis/redisstore"
	"github.com/holdfast-go/holdfast/store/clock"
)

// Survey finds the locks and jobs under a Locker's prefix at a cost that follows their number, and not that of the server's
// keys. It is for monitors of a Redis that also holds other data.
//
// It asks the processes that have held or awaited a lock for a second, and reads an index of jobs. The rest is
// found by [Survey.Scan] alone: locks that are short, kept or detached, or whose holders are dead, run an older version or
// may not subscribe; and jobs that only older versions or Lockers with another prefix have run.
//
// A Survey is safe for concurrent use and needs no closing. Its methods return [ErrUnavailable] if the server fails, or [ErrClosed].
type Survey struct {
	l     *Locker
	store *redisstore.Survey
}

// Survey begins a [Survey]. It returns ErrInvalid unless the store is one Redis.
func (l *Locker) Survey() (*Survey, error) {
	s, err := need[*redisstore.Store](context.Background(), l, "Survey")
	if err != nil {
		return nil, err
	}
	return &Survey{l: l, store: s.Survey(l.config.prefix)}, nil
}

// Scan goes through the next 10,000 keys of each primary, which takes the server 10 to 20 ms, and remembers the locks and jobs among
// them. It returns which share of the keys it has seen, or 0 if it cannot tell. After 1, the next call begins anew.
// An error is repeated until then, because that pass is incomplete.
func (s *Survey) Scan(ctx context.Context) (done float64, err error) {
	if err := s.l.check(ctx); err != nil {
		return 0, err
	}
	done, err = s.store.Scan(ctx)
	return done, fault.Failed(ctx, "scan the keys with the prefix", s.l.config.prefix, err)
}

// Locks returns the current state of the locks that it finds, at most 50,000, as [Locker.List] does. It also sets
// [HolderInfo.Leads], and includes another library's lock if it has waiters. After an error the
// locks that it returns are valid, but some may be missing.
//
// It fails if a process does not answer, or if the processes cannot be counted, as after a failover without Sentinel. A call
// right after [Survey.Scan] has returned 1 does not, nor do later calls until another process falls silent. If Scan has never
// been called, Locks takes its first step before it fails.
func (s *Survey) Locks(ctx context.Context) (locks []LockInfo, err error) {
	if err := s.l.check(ctx); err != nil {
		return nil, err
	}
	held, leaders, err := s.store.Locks(ctx)
	for _, state := range held {
		info := s.l.lockInfo(state)
		if strings.Contains(info.Key, holderKey) {
			continue
		}
		info.Holders[0].Leads = info.Holders[0].Leads || leaders[state.Key]
		locks = append(locks, info)
	}
	return locks, fault.Failed(ctx, "find the locks with the prefix", s.l.config.prefix, err)
}

// Deadlocks is [Locker.Deadlocks] among the result of [Survey.Locks].
func (s *Survey) Deadlocks(ctx context.Context, locks []LockInfo) ([][]DeadlockWait, error) {
	if err := s.l.check(ctx); err != nil {
		return nil, err
	}
	var keys []string
	for _, info := range locks {
		if slices.ContainsFunc(info.Waiters, func(w WaiterInfo) bool { return len(w.Holds) > 0 }) {
			keys = append(keys, s.l.config.prefix+info.Key)
		}
	}
	found, err := s.store.Deadlocks(ctx, keys)
	return deadlockWaits(found), fault.Failed(ctx, "look for deadlocks", s.l.config.prefix, err)
}

// Jobs is [Locker.Jobs] for the jobs that the Survey finds, or for those with these keys. locks is the result of
// [Survey.Locks], which tells who is running a tick. Without keys, it fails if 10,000 jobs or more are in the index.
func (s *Survey) Jobs(ctx context.Context, locks []LockInfo, keys ...string) ([]JobInfo, error) {
	if err := s.l.check(ctx); err != nil {
		return nil, err
	}
	q := job.Query{Keys: copyKeys(keys), ListTicks: s.store.Ticks}
	for _, info := range locks {
		q.AddLock(info.Key, info.Owner)
	}
	return s.l.jobs(ctx, q)
}

// attendance is whether a Locker answers the surveys of others. It does while a lock has been held for subscribeAfter.
type attendance struct {
	lock     *Lock         // such a lock; nil: it does not answer
	searchAt clock.Instant // when it looks for one again
}

// attendSurveys keeps the attendance up to date; l.mu is held.
func (l *Locker) attendSurveys(now clock.Instant) {
	a, surveyor := &l.watch.attendance, l.roles.Directory
	if a.lock != nil && !a.lock.held() {
		surveyor.Attend(false)
		a.lock = nil
	}
	if a.lock != nil || now < a.searchAt {
		return
	}
	a.searchAt = now.Add(subscribeAfter / 4) // there may be many to look through
	for _, k := range l.watch.expiries.All() {
		if k.heldFor(subscribeAfter, now) {
			a.lock = k
			surveyor.Attend(true)
			return
		}
	}
}

func (k *Lock) heldFor(d time.Duration, now clock.Instant) bool {
	return k.held() && now >= k.since.Add(d)
}

// heldKeys returns the full keys of the locks that have been held for subscribeAfter: those of leaders, and the others.
func (l *Locker) heldKeys() (leads, holds []string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	now := clock.Now()
	for _, k := range l.watch.expiries.All() {
		switch {
		case !k.heldFor(subscribeAfter, now):
		case k.config.leads:
			leads = append(leads, k.key)
		default:
			holds = append(holds, k.key)
		}
	}
	return leads, holds
}
