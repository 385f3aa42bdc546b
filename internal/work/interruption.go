package work

import (
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/holdfast-go/holdfast/store"
	"github.com/holdfast-go/holdfast/store/clock"
)

// This file decides whether work was interrupted, so that its last write may still be in flight.

const (
	// DefaultHold is how long a write is taken to be in flight after an interruption.
	DefaultHold = 3 * time.Second

	// If a holder has given up by itself, the default hold is holdsPerRun times as long as its work had run, but at least
	// minHoldAfterGivingUp. With the full hold, each short timeout of a downstream call would block a busy key for seconds.
	holdsPerRun          = 3
	minHoldAfterGivingUp = 100 * time.Millisecond
)

// Interruption sums up the interruptions of some work. The zero value says that there was none.
type Interruption struct {
	Latest     clock.Instant // A hold that the user has set counts from here.
	DefaultEnd clock.Instant // This is the end of the default hold.
}

// InterruptedAt returns the interruption of work that was canceled at some moment.
func InterruptedAt(at clock.Instant) Interruption { return Interruption{at, at.Add(DefaultHold)} }

// gaveUpAt returns the interruption of work whose holder has given up by itself. since is when the work began.
func gaveUpAt(at, since clock.Instant) Interruption {
	return Interruption{at, at.Add(min(DefaultHold, max(holdsPerRun*at.Sub(since), minHoldAfterGivingUp)))}
}

// Merge returns the sum of two interruptions.
func (i Interruption) Merge(other Interruption) Interruption {
	return Interruption{max(i.Latest, other.Latest), max(i.DefaultEnd, other.DefaultEnd)}
}

// Interruption returns how the work, and the work inside it, has been interrupted. Its holder calls it just before the
// release, with the error of its function, or nil. since is when the work began.
func (w *Work) Interruption(result error, since clock.Instant) (found Interruption) {
	e := w.FirstEnding()
	switch {
	case e == nil || e == OwnRelease:
		e = nil
	case e.weight() == byRelease: // Whoever releases an outer lock gives up on the work inside.
		found = gaveUpAt(e.At, since)
	default:
		found = InterruptedAt(e.At)
	}
	if result != nil && gaveUp(result, e) {
		found = found.Merge(gaveUpAt(clock.Now(), since))
	}
	return found.Merge(w.ReportedInterruption())
}

// Interrupt records an interruption that has not ended the work yet. It cancels nothing.
func (w *Work) Interrupt(i Interruption) {
	ln := w.linksForWrite()
	ln.mu.Lock()
	defer ln.mu.Unlock()
	ln.ownInterruption = ln.ownInterruption.Merge(i)
}

// ReportedInterruption returns what [Work.Interrupt] has recorded, and how the work inside w has been interrupted.
func (w *Work) ReportedInterruption() Interruption {
	ln := w.links.Load()
	if ln == nil {
		return Interruption{}
	}
	ln.mu.Lock()
	defer ln.mu.Unlock()
	return ln.ownInterruption.Merge(ln.innerInterruption)
}

// reportEnding tells the work around w if the first ending of w is an interruption. That must not wait for the release of our
// lock, which may come after that of the outer one.
func (w *Work) reportEnding(e *Ending) {
	if e.weight() != byRelease {
		w.InterruptOuter(InterruptedAt(e.At))
	}
}

// InterruptOuter passes an interruption on to all work around w, because their locks protect the write in flight too.
func (w *Work) InterruptOuter(i Interruption) {
	ln := w.links.Load()
	if ln == nil || ln.readsOnly || ln.notWritingYet.Load() {
		return
	}
	for ln.outer.Work != nil {
		ln = ln.outer.Work.linksForWrite()
		if !ln.addInnerInterruption(i) {
			return // The work farther out has it too.
		}
	}
}

// addInnerInterruption reports whether i was news.
func (ln *links) addInnerInterruption(i Interruption) bool {
	ln.mu.Lock()
	defer ln.mu.Unlock()
	known := ln.innerInterruption
	ln.innerInterruption = known.Merge(i)
	return ln.innerInterruption != known
}

// gaveUp reports whether the error of a function says that it has stopped waiting for something that may still happen. e is
// what had canceled its work before, or nil. The answer is a guess, and if it is wrong a key is kept for a moment.
func gaveUp(result error, e *Ending) bool {
	// The methods of a nil pointer may panic, and the lock has not been released yet.
	defer func() { _ = recover() }()

	// Nothing is in flight after a failed wait for another lock, and others may need this key to get out of a deadlock.
	if errors.Is(result, store.ErrNotAcquired) {
		return false
	}
	if e == nil {
		return isTimeout(result) || isCancellation(result)
	}

	// Canceled work may go on with another context, as an undo does, and time out there. An error that only passes the
	// cancellation on is no second interruption.
	passesOnDeadline := e.TimedOut && errors.Is(result, context.DeadlineExceeded)
	passesOnCause := errors.Is(result, e.Cause) && isTimeout(e.Cause)
	return isTimeout(result) && !passesOnDeadline && !passesOnCause
}

// The errors of gRPC, and those that were wrapped with %v, match nothing, so only their texts tell. gRPC has the text of
// package context only if the client notices the end before the server does.

func isCancellation(err error) bool {
	return errors.Is(err, context.Canceled) || mentions(err, context.Canceled.Error(), "rpc error: code = Canceled")
}

func isTimeout(err error) bool {
	return errors.Is(err, context.DeadlineExceeded) || reportsTimeout(err) ||
		mentions(err, context.DeadlineExceeded.Error(), "rpc error: code = DeadlineExceeded", "i/o timeout")
}

func mentions(err error, texts ...string) bool {
	message := err.Error()
	return slices.ContainsFunc(texts, func(text string) bool { return strings.Contains(message, text) })
}

// reportsTimeout reports whether the method Timeout of any error in the tree of err returns true. [errors.As] would stop at the
// first that has the method.
func reportsTimeout(err error) bool {
	//nolint:errorlint // This function unwraps by itself.
	if e, ok := err.(interface{ Timeout() bool }); ok && e.Timeout() {
		return true
	}
	switch e := err.(type) { //nolint:errorlint // See above.
	case interface{ Unwrap() error }:
		return reportsTimeout(e.Unwrap())
	case interface{ Unwrap() []error }:
		return slices.ContainsFunc(e.Unwrap(), reportsTimeout)
	}
	return false
}
