package work

import (
	"context"
	"sync"
	"time"

	"github.com/holdfast-go/holdfast/internal/contract"
	"github.com/holdfast-go/holdfast/internal/schedule"
	"github.com/holdfast-go/holdfast/store/clock"
	"github.com/holdfast-go/holdfast/store/group"
)

// This file watches the callers of work with a [Delay]. Most work has returned before its watch is due, and so costs neither
// a timer, nor a goroutine, nor an entry in its caller's context.

// Watches are the watches of one Locker that are not due yet. They are safe for concurrent use.
type Watches struct {
	group *group.Group
	dueIn func(time.Duration)

	mu    sync.Mutex
	byDue schedule.Heap[*callerWatch]
}

// NewWatches returns Watches that count their goroutines in g. dueIn is told how soon a new watch needs [Watches.StartDue].
func NewWatches(g *group.Group, dueIn func(time.Duration)) *Watches {
	due := func(c *callerWatch) (clock.Instant, *schedule.Index) { return c.due, &c.index }
	return &Watches{group: g, dueIn: dueIn, byDue: schedule.New(due)}
}

// StartDue starts the watches that are due. It returns when the next one is, but no later than latest. It runs no code of the user.
func (all *Watches) StartDue(now, latest clock.Instant) clock.Instant {
	all.mu.Lock()
	defer all.mu.Unlock()
	for c, due := all.byDue.Due(now); due; c, due = all.byDue.Due(now) {
		all.byDue.Remove(c)
		all.group.Start(c.follow) // ends with the work
	}
	return all.byDue.Next(latest)
}

// callerWatch lets a caller cancel its work from some time on. The zero value watches nothing.
type callerWatch struct {
	all      *Watches
	work     *Work
	delay    Delay
	due      clock.Instant // From then on a goroutine follows the caller.
	deadline time.Time     // This is the work's deadline. It is zero if there is none, or an outer lock's comes first.

	// hasOuterDeadline says that the deadline of the outer lock applies to the caller. It does not apply to a background task.
	hasOuterDeadline bool

	// reading runs the only code that uses the caller's context on another goroutine; see [Work.ForgetCaller].
	reading sync.Once

	index schedule.Index // It is guarded by Watches.mu.
}

// init prepares the watch of w, whose caller works under outer.
func (c *callerWatch) init(all *Watches, w *Work, delay Delay, outer Outer) {
	c.all, c.work, c.delay = all, w, delay
	c.due = contract.CapAt(clock.Early(), delay.unwatched())
	callers, ok := w.caller.Deadline()
	if !ok {
		return
	}
	own := delay.deadline(callers)

	// The caller's deadline may be just that of the outer lock, which Extend can move. So that one must not be copied.
	if outer.Work != nil {
		outers, ok := outer.Context.Deadline()
		isOuters := func(deadline time.Time) bool { return outer.isSameDeadline(outers, deadline) }
		c.hasOuterDeadline = ok && (callers.Before(outers) || isOuters(callers))
		if c.hasOuterDeadline && (outers.Before(own) || isOuters(own)) {
			return
		}
	}
	c.deadline = own
}

func (c *callerWatch) start() {
	if c.all == nil {
		return
	}
	c.all.mu.Lock()
	c.all.byDue.Add(c)
	c.all.mu.Unlock()
	c.all.dueIn(c.delay.unwatched())
}

func (c *callerWatch) stop() {
	if c.all == nil {
		return
	}
	c.all.mu.Lock()
	defer c.all.mu.Unlock()
	c.all.byDue.Remove(c)
}

// ForgetCaller makes sure that the watch does not use the caller's context after it has returned. Web frameworks give that
// context to the next request.
func (w *Work) ForgetCaller() {
	if ln := w.links.Load(); ln != nil {
		ln.watch.reading.Do(func() {})
	}
}

// follow cancels the work when its caller has ended and the delay is over.
func (c *callerWatch) follow() {
	ln := c.work.links.Load()
	if !c.delay.await(ln.ctx, ln.callerDone, c.deadline) {
		return
	}

	// If the call has returned, its context must not be read. But Reentrant calls may still work on its grant.
	e := NewEnding(context.Canceled)
	if !c.deadline.IsZero() && time.Until(c.deadline) <= 0 {
		e.Cause, e.TimedOut = context.DeadlineExceeded, true
	}
	c.reading.Do(func() { e = EndingOf(c.work.caller) })

	// Work that has outlasted both times of its delay is a stream or a long job, and this is how those end.
	age := e.At.Sub(c.due) + c.delay.unwatched()
	e.overrun.Store(age-c.delay.After < c.delay.AtLeast)
	c.work.End(e)
}
