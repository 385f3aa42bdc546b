package httpfence

import (
	"context"
	"errors"
	"net/http"
	"sync/atomic"

	"github.com/holdfast-go/holdfast/fencing"
)

// This file replies for a handler that a newer token has stopped. Go's handlers usually just return when their context
// is canceled, which net/http would turn into a 200.

// watchedContext records whether the handler may know that its context is canceled.
type watchedContext struct {
	context.Context
	noticed atomic.Bool
}

// Done counts as noticing even before the cancellation, because the channel can be read at any time.
func (c *watchedContext) Done() <-chan struct{} {
	c.noticed.Store(true)
	return c.Context.Done()
}

func (c *watchedContext) Err() error {
	err := c.Context.Err()
	if err != nil {
		c.noticed.Store(true)
	}
	return err
}

// needsConflict reports whether a handler that has returned may have given up because of a newer token, and the
// response can still be written.
func (i *interrupter) needsConflict(ctx *watchedContext) bool {
	// The Gate cancels the context before it calls Overtaken, and the context keeps only its first cause.
	if !i.overtaken.Load() && !errors.Is(context.Cause(ctx.Context), fencing.ErrStale) {
		return false
	}
	i.mu.Lock()
	defer i.mu.Unlock()
	if i.readsFail { // A failed read cancels the request's context too, so that context says nothing here.
		return !isAbandoned(i.response)
	}
	if i.ctx.Err() != nil { // The client has hung up, or a timeout middleware is responsible for the reply.
		return false
	}
	bodyMayHaveFailed := i.streamed && !i.http1
	return ctx.noticed.Load() || bodyMayHaveFailed
}

// defaultToConflict sets the status 409, unless the handler has set one.
//
// A writer normally ignores all statuses but the first. That of Gin keeps the last one, and reports 200 before it has any.
// So the writers that can report their state are asked first.
func defaultToConflict(w http.ResponseWriter) {
	if !hasReply(w) {
		w.WriteHeader(http.StatusConflict)
	}
}

// hasReply reports whether w, or a writer inside it, says that the handler has set a status or written a body.
func hasReply(w http.ResponseWriter) bool {
	if recorder, ok := w.(interface{ Status() int }); ok && recorder.Status() > http.StatusOK {
		return true
	}
	if recorder, ok := w.(interface{ Written() bool }); ok && recorder.Written() {
		return true
	}
	wrapper, ok := w.(interface{ Unwrap() http.ResponseWriter })
	return ok && hasReply(wrapper.Unwrap())
}
