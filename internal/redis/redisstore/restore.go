package redisstore

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/holdfast-go/holdfast/internal/bound"
	"github.com/holdfast-go/holdfast/internal/contract"
	"github.com/holdfast-go/holdfast/internal/redis/script"
	"github.com/holdfast-go/holdfast/internal/redis/wire"
	"github.com/holdfast-go/holdfast/internal/refusal"
	"github.com/holdfast-go/holdfast/store"
	"github.com/holdfast-go/holdfast/store/clock"
)

// This file restores the locks that a Locker holds on a new primary.

const (
	// restorePause is the time between attempts. The value of an earlier holder is in a lock's way until that holder's
	// process has repeated its release.
	restorePause = 50 * time.Millisecond

	// restoreLimit is how long after the grace a server that does not reply is still asked. Then renewals take over.
	restoreLimit = 5 * time.Second

	// otherServer is the reply of restore.lua on a server that it was not meant for.
	otherServer = int64(3)
)

var (
	errOtherServer = errors.New("the reply is not from the new primary")
	errUnfinished  = errors.New("the script has only done a step of cleaning up")

	// These explain a loss.
	errGraceMissed   = errors.New("it is missing on the new primary, whose grace period was over or never began")
	errRestoreFailed = errors.New("it is missing on the new primary, and could not be restored there")
)

// restoration is the work for one new primary.
type restoration struct {
	s       *Store
	primary *primary
	link    wire.Link

	mu     sync.Mutex
	report contract.PrimaryChange
	locks  map[string]clock.Instant // by owner: when it was restored; 0: not yet
}

// beginRestoration starts to restore the Locker's locks, and to repeat its recent writes; failover.mu is held.
func (s *Store) beginRestoration(p *primary, l wire.Link) {
	r := &restoration{s: s, primary: p, link: l, locks: make(map[string]clock.Instant), report: contract.PrimaryChange{Server: p.addr, Grace: p.graceLeft}}
	s.primaryChanges.Add(1)
	s.indexedJobs.reset()
	s.listener.Reconnect()
	writes, held := s.journal.recent(), s.events.PrimaryChanged()
	var all []candidate
	for _, lock := range held {
		if h, ok := lock.Holding(); ok {
			r.locks[h.Owner], all = 0, append(all, candidate{h, lock})
		}
	}
	s.setRestorations(append(slices.Clip(s.recentRestorations()), r))
	s.group.Start(func() { s.replay(slices.Collect(writes), p.runID) }) // ends within journalTime
	s.group.Start(func() {                                              // ends within the grace and restoreLimit
		eachServer(s, all, func(c candidate) string { return c.Key }, r.run)
		r.finish()
	})
}

func (s *Store) recentRestorations() []*restoration {
	if all := s.restorations.Load(); all != nil {
		return *all
	}
	return nil
}

func (s *Store) setRestorations(all []*restoration) { s.restorations.Store(&all) }

// candidate is a lock in one attempt to restore it.
type candidate struct {
	contract.Holding
	lock contract.HeldLock
}

// run restores locks that are on one server.
func (r *restoration) run(pending []candidate) {
	s, p := r.s, r.primary
	end := max(p.foundAt, p.graceOverAt).Add(restoreLimit)
	for {
		var again []candidate
		var writes []write
		for locks := range slices.Chunk(pending, batchSize) {
			unsettled, kept := r.attempt(locks)
			again, writes = append(again, unsettled...), append(writes, kept...)
		}
		if len(writes) > 0 {
			s.group.Start(func() { s.replay(writes, p.runID) }) // ends within journalTime
		}
		pending = again
		if len(pending) == 0 || clock.Now() >= end || !bound.Sleep(s.ctx, restorePause) {
			break
		}
	}
	for _, c := range pending {
		r.settle(c.Owner, lockUnknown)
	}
}

// finish reports the result. The restoration is remembered until no reply from its time can come any more.
func (r *restoration) finish() {
	s, p := r.s, r.primary
	s.events.Restored(r.report)
	if p.recordKey != "" && r.report.Kept+r.report.Lost > 0 {
		ctx, cancel := context.WithTimeout(s.ctx, callLimit)
		defer cancel()
		cmd := primaryScript.Command(true, 1, p.recordArgs(recordRequest{kept: r.report.Kept, lost: r.report.Lost})...)
		cmd.Once = true
		r.link.SendHere(ctx, cmd) // only for Diagnose
	}
	time.AfterFunc(max(p.graceOverAt.Sub(clock.Now()), 0)+journalTime, func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.setRestorations(slices.DeleteFunc(slices.Clone(s.recentRestorations()), func(other *restoration) bool { return other == r }))
	})
}

// attempt asks the server once for some locks. It returns those that need another attempt, and what else the server must
// be told of those that it has.
func (r *restoration) attempt(locks []candidate) (again []candidate, writes []write) {
	var all []candidate
	for _, c := range locks {
		if h, ok := c.lock.Holding(); ok {
			all = append(all, candidate{h, c.lock})
		}
	}
	for i, err := range r.ask(all) {
		c := all[i]
		lost, isLost := errors.AsType[*store.LostError](err)
		switch {
		case err == nil:
			r.settle(c.Owner, lockKept)
			c.lock.Restored(true)
			writes = append(writes, write{kind: dequeued, key: c.Key, owner: c.Owner})
			if c.Token != 0 {
				writes = append(writes, tokenWrite(c.Key, c.Token, c.CounterExpires))
			}
		case isLost && !r.mayWaitFor(c):
			lost.Err = errGraceMissed
			if r.primary.graceOverAt != 0 {
				lost.Err = errRestoreFailed
			}
			c.lock.Lose(lost)
			r.settle(c.Owner, lockLost)
		case errors.Is(err, errOtherServer) && !r.s.hasOnePrimary(), refusal.IsFinal(err):
			r.settle(c.Owner, lockUnknown)
		default:
			if !isLost && refusal.MayHaveRun(err) {
				c.lock.Restored(false)
			}
			again = append(again, c)
		}
	}
	return again, writes
}

// mayRestore reports whether a lock that is missing can be so only because the primary has missed writes. One that it is
// known to have got, and that cannot have expired since, was deleted.
func (r *restoration) mayRestore(c candidate) bool {
	p, written := r.primary, c.Since
	for _, earlier := range r.s.recentRestorations() {
		at, _ := earlier.restoredAt(c.Owner)
		written = max(written, at)
	}
	replicated := written < p.replicatedUntil && clock.Now() < p.replicatedUntil.Add(c.LeastLeft)
	return c.Restorable && p.isDirectSuccessor && !replicated
}

// mayWaitFor reports whether a missing lock may still be put back. Its holder is told of a loss before the grace ends.
func (r *restoration) mayWaitFor(c candidate) bool {
	return r.mayRestore(c) && clock.Now().Add(2*restorePause) < r.primary.graceLastsUntil
}

// ask runs the scripts, and returns for each lock nil, a [*store.LostError], errOtherServer, or why it is not known.
func (r *restoration) ask(all []candidate) []error {
	ctx, cancel := context.WithTimeout(r.s.ctx, min(callLimit, r.s.grace/3+restorePause))
	defer cancel()
	leases, errs := make([]store.Lease, len(all)), make([]error, len(all))
	for i, c := range all {
		leases[i] = c.Lease
	}
	r.s.runBatch(ctx, batch{
		to:   r.s.renewals,
		args: func(items []int) (*script.Script, int, []any) { return r.args(all, items) },
		answer: func(i int, reply any, err error, _ bool) bool {
			if reply == otherServer {
				errs[i] = errOtherServer
			} else {
				errs[i] = r.s.ownership(reply, err)
			}
			return false
		},
	}, r.s.renewalGroups(leases), false)
	return errs
}

// args returns the script that restores some locks: exclusive ones, or those of one group.
func (r *restoration) args(all []candidate, items []int) (sc *script.Script, keys int, args []any) {
	if first := all[items[0]]; first.Exclusive() {
		sc = restoreScript
		for _, i := range items {
			args = append(args, all[i].Key)
		}
	} else {
		sc, args = restoreGroupScript, r.s.appendHolderKeys(nil, first.Key)
	}
	keys, args = len(args), append(args, r.primary.runID)
	for _, i := range items {
		c, until := all[i], int64(0)
		if r.mayRestore(c) {
			until = r.primary.graceEnd
		}
		args = append(args, c.Owner, clock.Millis(c.TTL), until)
		if !c.Exclusive() {
			args = append(args, fmt.Sprintf("%d %d %s", c.Limit, c.Token, formatSlots(c.Slots)))
		}
	}
	return sc, keys, args
}

// formatSlots is the reverse of parseSlots. A reader has the slot 0.
func formatSlots(slots []int) string {
	if len(slots) == 0 {
		return "0"
	}
	texts := make([]string, len(slots))
	for i, slot := range slots {
		texts[i] = strconv.Itoa(slot)
	}
	return strings.Join(texts, ",")
}

// outcome is what a restoration has found of a lock.
type outcome uint8

const (
	lockUnknown outcome = iota // it is on another server, or there was no reply
	lockKept
	lockLost
)

// settle notes the outcome for a lock.
func (r *restoration) settle(owner string, o outcome) {
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.locks, owner)
	switch o {
	case lockKept:
		r.locks[owner] = clock.Now()
		r.report.Kept++
	case lockLost:
		r.report.Lost++
	case lockUnknown:
	}
}

// unlessRestoring returns err, the result of a command for a held lock that was sent at sent. But a loss counts only if
// the command has come after the lock's restoration.
func (s *Store) unlessRestoring(owner string, sent clock.Instant, err error) error {
	if err == nil || !errors.Is(err, store.ErrLost) {
		return err
	}
	for _, r := range s.recentRestorations() {
		if at, known := r.restoredAt(owner); known && (at == 0 || at >= sent) {
			return &restoringError{}
		}
	}
	return err
}

// restoringError is the error of a command that has found its lock missing, and so has done nothing.
type restoringError struct{}

func (*restoringError) Error() string    { return "the lock is being restored on a new primary" }
func (*restoringError) MayHaveRun() bool { return false }

func (r *restoration) restoredAt(owner string) (at clock.Instant, known bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	at, known = r.locks[owner]
	return at, known
}

// mayBeUnrestored reports whether a release that was sent at sent has come during the grace period of its server, and
// perhaps before its lock was restored.
func (s *Store) mayBeUnrestored(ctx context.Context, l store.Lease, sent clock.Instant) bool {
	return slices.ContainsFunc(s.recentRestorations(), func(r *restoration) bool {
		at, _ := r.restoredAt(l.Owner)
		restoredBefore := at != 0 && at < sent
		return r.primary.isDirectSuccessor && clock.Now() < r.primary.graceOverAt && !restoredBefore && s.runIDOf(ctx, l.Key) == r.primary.runID
	})
}
