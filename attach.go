package holdfast

import "context"

// Detach gives up the duty to renew and release, and leaves the lock to whoever attaches to it,
// with the value of Owner, by Locker.Attach: another goroutine, or another process. Meanwhile
// nobody holds it, and nobody else gets it; it ends by itself after its TTL. So there are never two
// who believe to have it: the context has ended, with ErrReleased, before anything is sent.
//
// It comes back within 5 seconds or what is left of the validity, as Release does. ErrLost: the lock
// was not ours any more. ErrUnavailable: no answer came, and whether it can be attached to is not
// known; Detach may be called again, or Release, after which a lock that was left all the same ends
// with its TTL. ErrInvalid, and the lock is held on: other Locks stand on the same grant (Reentrant),
// or the store is not one Redis. After success the handle holds nothing: ErrNotHeld.
func (k *Lock) Detach() error {
	switch {
	case k == nil || k.l == nil:
		return ErrNotHeld
	case k.l.features.attacher == nil:
		return invalid("Detach: on this store locks cannot change hands")
	case k.root != nil:
		return errSharedGrant("Detach", k)
	case !k.kind().Exclusive():
		return invalid("Detach: only an exclusive lock can change hands")
	}
	return k.giveUp(opDetach, k.releaseBound(), false)
}

// Attach takes over the lock of key that a Lock with this Owner has left by Detach, with the duty to
// renew and release it. The new Lock has an owner value of its own, and the same token and Claim (give
// WithFencing, if the other had it). Of several who attach one gets it. The context and the other
// options are those of Acquire; a fencing.Source and WithReplicas are refused. It makes one attempt,
// within the bounds of TryAcquire.
//
// Errors: ErrNotAcquired if the lock was not left, or somebody has been faster, or it has ended;
// else those of TryAcquire. ErrUnavailable is also the answer to WithFencing where the lock has no
// token; it stays left then.
func (l *Locker) Attach(ctx context.Context, key, owner string, opts ...Option) (*Lock, error) {
	cfg, err := l.settings(ctx, opts)
	switch {
	case err != nil:
		return nil, err
	case l.features.attacher == nil:
		return nil, invalid("Attach: on this store locks cannot change hands")
	case !cfg.kind.Exclusive():
		return nil, invalid("Attach: only an exclusive lock can change hands")
	case owner == "":
		return nil, invalid("Attach: empty owner")
	case cfg.source != nil || cfg.replicas > 0:
		return nil, invalid("Attach: neither a source of tokens nor WithReplicas has a meaning here")
	}
	a := acquisition{l: l, ctx: ctx, from: &owner}
	return a.acquireKey("attach", key, cfg, false)
}
