package holdfast

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"time"

	"github.com/holdfast-go/holdfast/internal/contract"
	"github.com/holdfast-go/holdfast/internal/fault"
	"github.com/holdfast-go/holdfast/internal/work"
	"github.com/holdfast-go/holdfast/store/clock"
)

// This file connects a Lock with its work, which package work cancels, and runs a function under it.

// cancelPolicyOf returns the policy of a call that runs a function, if scoped is true, or of one that returns its lock.
func (c *config) cancelPolicyOf(scoped bool) work.Policy {
	switch {
	case c.cancel.Rule != work.ByDefault:
		return c.cancel
	case scoped:
		return work.Policy{Rule: work.AfterDelay, Delay: defaultCancelDelay}
	}
	return work.Policy{Rule: work.IgnoreCaller}
}

// outerOf returns the lock under which a caller works. A background task has none.
func outerOf(caller context.Context) work.Outer {
	if !underLock(caller) {
		return work.Outer{}
	}
	k := LockFrom(caller)
	return work.Outer{Work: k.work(), Context: k.Context()}
}

// work returns the work that the lock protects.
func (k *Lock) work() *work.Work {
	if k.among != nil {
		return k.among.work()
	}
	return &k.own
}

// end cancels the lock's context, and ends its work. Locker.mu must not be held.
func (k *Lock) end(e *work.Ending) {
	switch {
	case k.among == nil:
		k.own.End(e)
	case e == work.OwnRelease && !k.releaseEndsWork():
		k.work().ReleasePart(&k.own)
	default:
		k.work().EndWithPart(&k.own, e)
	}
}

// releaseEndsWork reports whether the release of k ends all of its work. After the release of a later lock of an
// AcquireAll, the holder may go on under the earlier ones.
func (k *Lock) releaseEndsWork() bool { return k.among == nil || k.among.locks[0] == k }

// beginJob notes that the job's function begins under the lock.
func (k *Lock) beginJob() {
	k.grant.l.mu.Lock()
	defer k.grant.l.mu.Unlock()
	k.beforeWork = false
}

// finishWork precedes the holder's release, and decides whether the work was interrupted. Only the first release of a Lock
// counts. result is the error of the lock's function, or nil.
func (k *Lock) finishWork(result error) {
	if k.releaseEndsWork() {
		k.work().ForgetCaller()
	}
	at, gaveUp := k.interruption(result)
	if at == 0 {
		return
	}
	k.grant.l.mu.Lock()
	defer k.grant.l.mu.Unlock()
	if !k.released() && k.grant.release.progress == releaseNotBegun {
		k.keepAfterInterruption(at, gaveUp)
	}
}

// interruption returns when the work was interrupted, or 0 if it was not. gaveUp reports that the holder itself did it.
func (k *Lock) interruption(result error) (at clock.Instant, gaveUp bool) {
	if e := k.work().FirstEnding(); e != nil && e != work.OwnRelease {
		return e.At, errors.Is(e.Cause, ErrReleased)
	}
	if k.grant.loss.Load() != nil || k.grant.l.open.Err() != nil {
		// The goroutine that dropped the lock may not have ended the work yet.
		return clock.Now(), false
	}

	// A driver that copies the deadline to its socket can give up just before the context is canceled.
	if deadline, ok := k.ctx.Deadline(); ok && time.Until(deadline) <= 0 {
		return clock.Now(), false
	}
	if k.grant.config.noRenewal && clock.Early() >= k.grant.validUntil() {
		return k.grant.validUntil(), false
	}
	if stoppedWaiting(result) {
		return clock.Now(), true
	}
	return 0, false
}

// stoppedWaiting reports whether err says that a function has stopped waiting for something that may still happen.
// Nothing is in flight after a failed wait for another lock, and others may need this key to get out of a deadlock.
func stoppedWaiting(err error) bool {
	canceled := errors.Is(err, context.Canceled) || errors.Is(err, context.DeadlineExceeded) || errors.Is(err, os.ErrDeadlineExceeded)
	return canceled && !errors.Is(err, ErrNotAcquired)
}

// keepAfterInterruption notes the hold for work that was interrupted at some moment. The grant keeps the latest end of the
// holds of all its Locks. l.mu is held.
func (k *Lock) keepAfterInterruption(at clock.Instant, gaveUp bool) {
	g := k.grant
	hold := g.config.holdAfterCancelOf(g.kind())
	if hold == 0 || k.beforeWork || g.closeReleases() {
		return
	}
	if gaveUp && g.config.holdAfterCancel < 0 {
		hold = min(hold, max(holdsPerRun*at.Sub(g.since), minHoldAfterGivingUp))
	}
	until := &g.keepAfterCancel
	until.Store(max(until.Load(), int64(at.Add(hold))))
}

// handle is a *Lock or *Locks.
type handle interface {
	Context() context.Context
	Err() error
	work() *work.Work
	releaseWork(result error) error
}

// runUnder runs fn and releases k, as Do says.
func runUnder(k handle, fn func(context.Context) error) (err error) {
	defer func() {
		ended := k.Err() // before Release, which may still find the key
		released := k.releaseWork(err)
		err = joinReleaseError(asTimeout(err, k.work().Ending()), k, released)
		if err == nil && errors.Is(ended, ErrLost) && !errors.Is(context.Cause(k.Context()), ErrLost) {
			err = ended // the context had been canceled before, and so could not notify fn
		}
		for _, cause := range [...]error{ErrMaxHold, ErrLost, ErrClosed} {
			if err != nil && errors.Is(ended, cause) && !errors.Is(err, cause) {
				err = errors.Join(err, ended)
			}
		}
	}()
	return fn(k.Context())
}

// joinReleaseError adds the error of k.Release to that of its function, except for losses that the function has returned.
func joinReleaseError(err error, k handle, released error) error {
	if err == nil || released == nil {
		return cmp.Or(err, released)
	}
	perLock := []error{released}
	_, several := k.(*Locks)
	if joined, ok := released.(interface{ Unwrap() []error }); ok && several {
		perLock = slices.Clone(joined.Unwrap())
	}
	perLock = slices.DeleteFunc(perLock, func(e error) bool { return errors.Is(err, e) })
	if len(perLock) == 0 {
		return err
	}
	return errors.Join(err, joinFirst(perLock, maxNamed-1)) // err may name a key too
}

// asTimeout makes the error of a function match context.DeadlineExceeded if the function has only passed on that a deadline
// has ended its work. Contexts derived from the work's report that as context.Canceled, which many programs ignore.
func asTimeout(err error, e *work.Ending) error {
	if e == nil || !e.TimedOut || errors.Is(err, context.DeadlineExceeded) {
		return err
	}
	switch {
	case errors.Is(err, e.Cause):
		return fault.Chain(err.Error(), err, context.DeadlineExceeded)
	case errors.Is(err, context.Canceled):
		return fault.Chain(fmt.Sprintf("%v: %v", err, e.Cause), contract.Except(err, context.Canceled), context.DeadlineExceeded, e.Cause)
	}
	return err
}
