package holdfast

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"strings"
)

// A flow is all that runs under contexts derived from Lock.Context.

// LockFrom returns the innermost lock from whose context ctx is derived, or nil. The functions of Do and
// Lead find their lock by it, for its Slot, Err or Extend.
func LockFrom(ctx context.Context) *Lock {
	k, _ := ctx.Value(lockKey{}).(*Lock)
	return k
}

// flowOf yields the locks in ctx that are still in effect, the innermost first.
func flowOf(ctx context.Context) iter.Seq[*Lock] {
	return func(yield func(*Lock) bool) {
		for k := LockFrom(ctx); k != nil; k = LockFrom(k.ctx) {
			if k.inEffect() && !yield(k) {
				return
			}
		}
	}
}

// inEffect reports whether the lock's context has not been canceled, or its function is still finishing.
func (k *Lock) inEffect() bool {
	if k.ctx.Err() == nil {
		return true
	}
	k.l.mu.Lock()
	defer k.l.mu.Unlock()
	return k.held()
}

// withoutCancel is context.WithoutCancel for the option of that name. Work under such a lock is no background
// task: it stays part of the caller's flow, see outlives.
func withoutCancel(ctx context.Context) context.Context {
	return &flowContext{context.WithoutCancel(ctx), ctx}
}

// cancelOnOuterLoss cancels ctx, which WithoutCancel has cut off from caller, if the lock that the caller
// works under is lost: work that needs both locks must stop.
func cancelOnOuterLoss(caller, ctx context.Context, cancel context.CancelCauseFunc) {
	outer := LockFrom(caller)
	if outer == nil || outlives(caller, outer) {
		return
	}
	stop := context.AfterFunc(outer.ctx, func() {
		if cause := context.Cause(outer.ctx); errors.Is(cause, ErrLost) {
			cancel(cause)
		}
	})
	context.AfterFunc(ctx, func() { stop() })
}

type flowContext struct {
	context.Context
	caller context.Context
}

func (c *flowContext) String() string {
	if described, ok := c.caller.(fmt.Stringer); ok {
		return described.String()
	}
	return fmt.Sprintf("%T", c.caller)
}

// heldIn returns the locks on resource that ctx's flow holds, the innermost first. Nested
// Locks are left out: their grant is that of another one.
func heldIn(ctx context.Context, resource any) (held []*Lock) {
	for k := range flowOf(ctx) {
		if k.root == nil && k.l.resource == resource {
			held = append(held, k)
		}
	}
	return held
}

// outlives reports whether ctx, which is derived from the context of k, was cut off from its end by
// context.WithoutCancel, as that of a background task is. Once it has a timeout of its own, only its
// description tells that.
func outlives(ctx context.Context, k *Lock) bool {
	if done := ctx.Done(); done == nil || done == k.ctx.Done() {
		return done == nil
	}
	described, ok := ctx.(fmt.Stringer)
	if !ok {
		return false
	}
	_, since, _ := strings.Cut(described.String(), k.owner+")")
	return strings.Contains(since, ".WithoutCancel")
}
