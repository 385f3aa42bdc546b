package work

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/holdfast-go/holdfast/internal/fault"
	"github.com/holdfast-go/holdfast/internal/gated"
	"github.com/holdfast-go/holdfast/store/clock"
)

// This file passes the endings of outer work, and of Gates, on to the work inside them.

// Outer is the lock under which a caller works. The zero value says that there is none.
type Outer struct {
	Work    *Work
	Context context.Context // It is asked only for its deadline and its Gate.

	// EarliestLeaseEnd returns the earliest end of the fixed leases that Context stands under, if there is one.
	EarliestLeaseEnd func(context.Context) (time.Time, bool)
}

// leaseEndJitter is how much two readings of the end of a fixed lease may differ. That time is converted from another clock
// for each reading, and the goroutine can be paused in between.
const leaseEndJitter = time.Second

// isSameDeadline reports whether other is a second reading of deadline, which is that of o.
func (o Outer) isSameDeadline(deadline, other time.Time) bool {
	isClose := func(t time.Time) bool { return t.Sub(deadline).Abs() < leaseEndJitter }
	switch {
	case other.Equal(deadline):
		return true
	case !isClose(other):
		return false
	}
	leaseEnd, isFixed := o.EarliestLeaseEnd(o.Context)
	return isFixed && isClose(leaseEnd)
}

// gateAround returns the innermost Gate around a caller that works under outer, or nil. If that Gate is also around the outer
// work, that has found it already, so that a chain of locks is not walked again for each of them.
func gateAround(caller context.Context, outer Outer) *gated.Signal {
	inherited := gated.Inherited(caller)
	if inherited == nil {
		return nil
	}
	if outer.Work == nil || gated.Inherited(outer.Context) != inherited {
		return gated.Around(caller)
	}
	return outer.Work.linksForWrite().gate
}

// notifyInner passes an ending on to the inner work, unless all of that has heard of one that weighs as much. It then records
// lasting in notified, so that later endings of at most that weight are skipped. The release of a part records none, because the
// release of the next part may reach other work.
func (w *Work) notifyInner(e *Ending, lasting weight) {
	ln := w.links.Load()
	if ln == nil {
		return
	}
	ln.mu.Lock()
	if len(ln.inner) == 0 || e.weight() <= ln.notified {
		ln.mu.Unlock()
		return
	}
	inner, joins := slices.Collect(maps.Keys(ln.inner)), ln.joins
	ln.mu.Unlock()
	if e == OwnRelease {
		// For the inner work, it is somebody else's release.
		e = NewEnding(fault.ErrReleased)
	}
	for _, in := range inner {
		in.outerEnded(e)
	}
	ln.mu.Lock()
	defer ln.mu.Unlock()
	if ln.joins == joins {
		ln.notified = max(ln.notified, lasting)
	}
}

// outerEnded ends the work if its rule says that an ending of outer work counts.
func (w *Work) outerEnded(e *Ending) {
	ln := w.links.Load()
	switch {
	case e.weight() == byLoss:
		// Work that needs both locks must stop, whatever its rule.
		w.End(e)
	case ln.rule == IgnoreAllButLoss, ln.rule == IgnoreCaller && e.weight() == byRelease:
	case e == OwnRelease:
		// The release has preceded this work, and may be long ago.
		if ln.callerEnded() {
			w.End(NewEnding(fault.ErrReleased))
		}
	default:
		w.endWithCaller(ln, e)
	}
}

// propagationLimit is how long a cancellation may take from an outer lock or a Gate to the caller's context. Package
// context uses a goroutine to pass it through a context of an unknown type.
const propagationLimit = 250 * time.Millisecond

// endWithCaller ends the work, whose links are ln, if the cancellation of an outer lock or a Gate reaches its caller. It does
// not reach a background task, whose context has only the values of theirs.
func (w *Work) endWithCaller(ln *links, e *Ending) {
	if ln.callerEnded() {
		w.End(e)
		return
	}
	left := propagationLimit - clock.Now().Sub(e.At)
	if left <= 0 {
		return
	}

	// Work that has ended must still pass the ending on to its inner work.
	var ended <-chan struct{}
	if !ln.hasInner() {
		ended = ln.ctx.Done()
	}
	go func() { // ends within propagationLimit
		select {
		case <-ln.callerDone:
			w.End(&Ending{Cause: e.Cause, At: clock.Now(), TimedOut: e.TimedOut})
		case <-ended:
		case <-time.After(left):
		}
	}()
}

// endedLongAgo reports whether the cancellation of the work, which may be nil, has had the time to reach each context that it
// ever will. A release has no time, but precedes the end of the work around it.
func (w *Work) endedLongAgo() bool {
	for w != nil && w.ending.Load() == OwnRelease {
		ln := w.links.Load()
		if ln == nil {
			return false
		}
		w = ln.outer.Work
	}
	if w == nil {
		return false
	}
	e := w.ending.Load()
	return e != nil && e != OwnRelease && clock.Now().Sub(e.At) > propagationLimit
}

// HasInner reports whether any work under other locks would still hear of an ending.
func (w *Work) HasInner() bool {
	ln := w.links.Load()
	return ln != nil && ln.hasInner()
}

func (ln *links) hasInner() bool {
	ln.mu.Lock()
	defer ln.mu.Unlock()
	return len(ln.inner) > 0
}

// joinOuter adds the work to the inner work of its outer lock. If the outer work has ended in the meantime, it may have
// left its own outer lock, and then joins that again.
func (w *Work) joinOuter() {
	outer := w.links.Load().outer.Work
	if outer == nil {
		return
	}
	ln := outer.linksForWrite()
	ln.mu.Lock()
	_, joined := ln.inner[w]
	if ln.inner == nil {
		ln.inner = make(map[*Work]struct{})
	}
	ln.inner[w] = struct{}{}
	ln.notified = noEnding
	ln.joins++
	ln.mu.Unlock()
	if e := outer.ending.Load(); e != nil && !joined {
		outer.joinOuter()
		w.outerEnded(e)
	}
}

// leaveOuter removes the work from that of its outer lock if it has ended and has no inner work. The same may then
// be true of the outer work.
func (w *Work) leaveOuter() {
	for w.ending.Load() != nil {
		ln := w.links.Load()
		if ln == nil || ln.outer.Work == nil || !ln.leave(w) {
			return
		}
		w = ln.outer.Work
	}
}

// leave removes w, whose links these are, from its outer work unless w has inner work. It reports whether it has removed w.
func (ln *links) leave(w *Work) bool {
	ln.mu.Lock()
	defer ln.mu.Unlock()
	outer := ln.outer.Work.links.Load()
	if len(ln.inner) > 0 || outer == nil {
		return false
	}
	outer.mu.Lock()
	defer outer.mu.Unlock()
	_, joined := outer.inner[w]
	delete(outer.inner, w)
	return joined
}
