package judge

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/internal/lab/proof/simulation/world"
)

// Share is how much of a lock a holder takes.
type Share int

// The shares.
const (
	Reader Share = iota // nothing, but it excludes Whole
	Half
	Whole
)

// Hold is the time in which a process relies on a lock.
type Hold struct {
	world.Span
	Host  *world.Host
	Lock  *holdfast.Lock
	Share Share
	TTL   time.Duration // the shortest that it has had
	Tick  time.Time     // zero: it is no run of a job

	MinHold  time.Duration
	Fixed    bool // It is not renewed.
	Unqueued bool // It has WithoutQueue.

	Err        error     // of the lock, at the end
	Broken     bool      // an operator has called Break for it
	Abandoned  bool      // It was left to expire.
	Detached   bool      // it has ended by Detach
	ReleasedAt time.Time // when Release, Detach or Do has returned
	ReleaseErr error     // what that has returned
	allWell    bool      // Release, Detach or Do has returned nil

	// KeptUntil is how long the key may stay after the hold, if it was detached, left to expire, or has a minimum hold.
	KeptUntil time.Time

	// FailedBreakAt is when the latest Break began that has returned an error. It is zero if none has.
	FailedBreakAt time.Time

	marginEnd time.Time // It is zero until the lock's context is canceled.

	// interruptedBy is the latest moment at which the work can have been interrupted. It is zero if the work was not.
	interruptedBy time.Time
}

// holdAfterCancel is how long the key of an exclusive lock stays after its work was interrupted.
const holdAfterCancel = 3 * time.Second

func (h *Hold) String() string {
	owner := h.Lock.Owner()
	return fmt.Sprintf("%s of %s (%s)", h.Lock.Key(), h.Host.Name, owner[len(owner)-4:])
}

// KeepsKeyAfter reports whether the process has relied on the lock after t, or has left its key in the store on purpose.
func (h *Hold) KeepsKeyAfter(t time.Time) bool {
	return h.To.IsZero() || !h.To.Before(t) || h.KeptUntil.After(t) || h.interruptedBy.Add(holdAfterCancel).After(t)
}

// BeginRelease says that the holder is about to give up the lock.
func (h *Hold) BeginRelease() {
	if h.Share == Whole && h.Lock.Err() != nil {
		h.interruptedBy = time.Now()
	}
}

// NoteClose says when the holder's process began to close its Locker, if it has. It follows the release.
//
// A job records its success between the end of its function and its release, and work is interrupted if that is canceled
// "before its own release".
func (h *Hold) NoteClose(at time.Time) {
	if !h.Tick.IsZero() && !at.Before(h.To) {
		h.interruptedBy = at
	}
}

// NoteInner says that the work has used another lock, whose hold has ended. If that work was interrupted, "the keys of the
// locks around it stay too", unless it has only read.
func (h *Hold) NoteInner(inner *Hold) {
	if h.Share == Whole && inner.Share != Reader && inner.Err != nil {
		h.interruptedBy = inner.To
	}
}

// IsLeft reports whether the key is meant to stay in the store after the hold.
func (h *Hold) IsLeft() bool {
	return h.Abandoned || h.Detached || h.MinHold > 0 || !h.interruptedBy.IsZero()
}

// BeginMargin says that the lock's context has been canceled. The holder may go on for a tenth of the TTL.
func (h *Hold) BeginMargin() {
	// A paused process learns late that the validity has ended.
	overdue := max(0, time.Since(h.Lock.ValidUntil()))
	h.marginEnd = time.Now().Add(h.TTL/10 - overdue)
}

// isTrusted reports whether Err would return nil now. A call of that would make a paused process act.
func (h *Hold) isTrusted() bool {
	select {
	case <-h.Lock.Context().Done():
		return false
	default:
		return h.isAtWork() && time.Now().Before(h.Lock.ValidUntil())
	}
}

func (h *Hold) isAtWork() bool { return h.To.IsZero() && h.Host.DownAt.IsZero() }

func (h *Hold) isTrustedOrInMargin() bool {
	return h.isTrusted() || (h.isAtWork() && time.Now().Before(h.marginEnd))
}

func (h *Hold) isTrustedOrInMinHold() bool {
	// The minimum hold counts from the grant, of which the caller learns a reply's time later.
	const replyTime = 100 * time.Millisecond
	wasKept := h.allWell && h.Err == nil
	inMinHold := wasKept && time.Since(h.From) < h.MinHold-replyTime

	// A caller cancels just before the release, so the moment of that interruption is known.
	wasCanceled := h.allWell && errors.Is(h.Err, context.Canceled)
	inHoldAfterCancel := wasCanceled && h.Share == Whole && time.Since(h.To) < holdAfterCancel-Precision
	return h.isTrusted() || inMinHold || inHoldAfterCancel
}

// isLoss reports whether err says that this lock was lost. An outer lock is judged by itself, and a fixed lease has to run out.
func (h *Hold) isLoss(err error) bool {
	lost, ok := errors.AsType[*holdfast.LostError](err)
	if !ok {
		return errors.Is(err, holdfast.ErrLost)
	}
	ranOut := h.Fixed && lost.Kind() == holdfast.LossExpired
	return lost.Key == h.Lock.Key() && !ranOut
}
