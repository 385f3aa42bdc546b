package holdfast

import (
	"cmp"
	"context"

	"github.com/holdfast-go/holdfast/fencing"
	"github.com/holdfast-go/holdfast/store/clock"
)

// acquireNested deals with a lock that the flow holds already. It returns a nested Lock, an error, or neither
// if the lock is to be acquired as usual.
func (a *acquisition) acquireNested(wait bool) (*Lock, error) {
	var outer *Lock
	want, places := a.k.config.kind, 0
	for k := range flowOf(a.ctx) {
		if k.key == a.k.key && k.l.resource == a.l.resource && a.from == nil {
			if outer = cmp.Or(outer, k); k.root == nil {
				places += k.kind().Places
			}
		}
	}
	if outer == nil {
		return nil, nil
	}
	root := cmp.Or(outer.root, outer)
	has, background := root.kind(), outlives(a.ctx, outer)
	covers := has == want || has.Exclusive() && want.Shared
	switch {
	case !background && covers && (a.k.config.reentrant || has.Shared): // a reader might else wait behind a writer
		return a.nest(root)
	case has.Shared && want.Shared, has.Limit > 0 && places+want.Places <= min(has.Limit, want.Limit):
		return nil, nil
	case background:
		if wait && a.awaitEnd(root) {
			return nil, nil
		}
	}
	key := a.k.Key()
	err := waitsForItself(key, outer)
	if !wait || a.timeIsUp() { // it is also told that the lock is held
		held := &HeldError{Key: key, Holder: outer.config.holder, TTL: outer.validUntil().Sub(clock.Now()), Self: true}
		err = withContext(a.ctx, &chain{err.Error(), []error{err, held}})
	}
	return nil, err
}

// waitsForItself is the error of a flow that asks for key, which it holds as outer.
func waitsForItself(key string, outer *Lock) error {
	return &DeadlockError{Key: key, Cycle: []DeadlockWait{{
		Holder: outer.config.holder, Owner: outer.owner, Key: key, WaitsFor: key, Since: outer.since.Wall(),
	}}}
}

// awaitEnd lets a background task wait for the end of the lock under which it was started, and reports
// whether that has come. The holder may be waiting for the task, so a wait without a limit of its own
// gets that of WithDeadlockAfter.
func (a *acquisition) awaitEnd(k *Lock) bool {
	ctx, _, done := a.l.waitContext(a.ctx, a.end)
	defer done()
	if _, limited := a.ctx.Deadline(); !limited && a.end == 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, a.k.config.deadlockAfterOf())
		defer cancel()
	}
	defer context.AfterFunc(k.ctx, k.l.notifyChanged)()
	return k.l.waitFor(ctx, func() bool { return !k.held() })
}

// nest returns a Lock on the grant of root, or nil if that is being given up.
func (a *acquisition) nest(root *Lock) (*Lock, error) {
	ctx, cfg := a.lockParent(), a.k.config
	if (cfg.fencing || cfg.source != nil) && root.token == 0 {
		return nil, invalid("Reentrant: %q is held by the same flow, without a token", root.Key())
	}
	if cfg.withoutCancel && !root.config.withoutCancel && !root.config.leads {
		return nil, invalid("WithoutCancel: %q is held by the same flow without that option, and would end with its context", root.Key())
	}
	k := &Lock{l: root.l, root: root, config: root.config, key: root.key, owner: root.owner, token: root.token, since: root.since, scoped: a.scoped}
	root.l.mu.Lock()
	live := root.held() && (!root.releaseCalled || root.extraForRead().nested > 0)
	if live {
		root.extraForWrite().nested++
		if k.scoped {
			root.extra.nestedScoped++
		}
	}
	root.l.mu.Unlock()
	if !live {
		return nil, nil
	}
	if k.token != 0 { // a lock in between may have put another one there
		ctx = fencing.WithClaim(ctx, root.Claim())
	}
	k.ctx, k.cancel = context.WithCancelCause(ctx)
	if cfg.withoutCancel && a.parent == nil {
		cancelOnOuterLoss(a.ctx, k.ctx, k.cancel)
	}
	// A context of the user's own type may not pass on the end of the grant.
	k.extraForWrite().unhook = context.AfterFunc(root.ctx, func() { k.cancel(context.Cause(root.ctx)) })
	return k, nil
}
