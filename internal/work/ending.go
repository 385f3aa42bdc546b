package work

import (
	"cmp"
	"context"
	"errors"

	"github.com/holdfast-go/holdfast/internal/fault"
	"github.com/holdfast-go/holdfast/store/clock"
)

// Ending is one reason to cancel work. It is never changed.
type Ending struct {
	Cause    error
	At       clock.Instant
	TimedOut bool // A deadline of the caller has passed.
}

// OwnRelease is the ending of work whose holder has released the lock. It interrupts nothing, and so needs no time.
var OwnRelease = &Ending{Cause: fault.ErrReleased}

// NewEnding returns an ending that happens now.
func NewEnding(cause error) *Ending { return &Ending{Cause: cause, At: clock.Now()} }

// EndingOf returns the ending for a context that has been canceled.
func EndingOf(ctx context.Context) *Ending {
	// The cause is nil if a web framework has given the context to another request.
	e := NewEnding(cmp.Or(context.Cause(ctx), context.Canceled))
	e.TimedOut = errors.Is(ctx.Err(), context.DeadlineExceeded) || errors.Is(e.Cause, context.DeadlineExceeded)
	return e
}
