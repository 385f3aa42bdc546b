package work

import (
	"context"
	"time"
)

// flowContext is the parent of a work's context. It has the values of the caller's context, but not its cancellation.
// Unlike that of [context.WithoutCancel], its work is no background task: it stays part of the caller's flow, see [CallerOf].
type flowContext Work

func (c *flowContext) Done() <-chan struct{} { return nil }

func (c *flowContext) Err() error { return nil }

func (c *flowContext) Value(key any) any { return c.caller.Value(key) }

// Deadline is the caller's deadline plus the delay, or that of the outer lock before it.
func (c *flowContext) Deadline() (deadline time.Time, ok bool) {
	ln := c.links.Load()
	if ln == nil || ln.rule != AfterDelay {
		return time.Time{}, false
	}
	own := ln.watch.deadline
	if ln.watch.hasOuterDeadline {
		deadline, ok = ln.outer.Context.Deadline()
	}
	if !own.IsZero() && (!ok || own.Before(deadline)) {
		return own, true
	}
	return deadline, ok
}

// CallerOf returns the caller's context if ctx is the parent that [Work.Begin] has put in its place.
func CallerOf(ctx context.Context) (caller context.Context, ok bool) {
	if c, ok := ctx.(*flowContext); ok {
		return c.caller, true
	}
	return nil, false
}
