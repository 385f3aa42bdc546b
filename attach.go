package holdfast

import (
	"context"
	"strings"

	"github.com/holdfast-go/holdfast/internal/identity"
	"github.com/holdfast-go/holdfast/store"
)

// Detach leaves the lock in the store for another goroutine or process, which takes it over by passing the value
// of [Lock.Owner] to [Locker.Attach]. Until then nobody renews the lock and nobody else can acquire it; it expires
// after its TTL. The lock's context is canceled with ErrReleased before anything is sent.
//
// Detach takes at most as long as [Lock.Release]. After it has succeeded, the Lock's methods return ErrNotHeld.
// Its errors are:
//   - ErrLost: the lock had been lost.
//   - ErrUnavailable: the store did not reply, so the lock may or may not be detached. Call Detach again, or
//     Release. Release does not delete a lock that was detached after all; that one expires.
//   - ErrInvalid: the lock is not exclusive, it is shared with [Reentrant] calls, or the store is not one Redis.
//     The lock is still held.
func (k *Lock) Detach() error {
	switch {
	case k == nil || k.l == nil:
		return ErrNotHeld
	case !supports[store.Attacher](k.l):
		return invalid("Detach: on this store locks cannot change hands")
	case k.root != nil:
		return errSharedGrant("Detach", k)
	case !k.kind().Exclusive():
		return invalid("Detach: only an exclusive lock can change hands")
	case k.lossInDoubt() != nil: // nobody would attach to the key
		return k.Release()
	}
	if err := k.giveUp(opDetach, k.releaseBound(), false); err != nil {
		return err
	}
	return k.lossInDoubt()
}

// Attach takes over a lock that was left by [Lock.Detach]. owner is the Owner of the detached Lock, or the one that
// [Locker.Inspect] reports. If several callers attach, one gets the lock. Attach makes one attempt, like
// [Locker.TryAcquire], and takes the same options, except for a fencing.Source and WithReplicas.
//
// The new Lock has a new owner value. If both calls have WithFencing, it has the Token and Claim of the old one.
//
// Attach returns ErrNotAcquired if the lock is not detached, has expired, or was attached by somebody else. With
// WithFencing it returns ErrUnavailable if the lock has no token; the lock then remains detached. Other errors are
// those of TryAcquire.
func (l *Locker) Attach(ctx context.Context, key, owner string, opts ...Option) (*Lock, error) {
	cfg, err := l.settings(ctx, opts)
	switch {
	case err != nil:
		return nil, err
	case !supports[store.Attacher](l):
		return nil, invalid("Attach: on this store locks cannot change hands")
	case !cfg.kind.Exclusive():
		return nil, invalid("Attach: only an exclusive lock can change hands")
	case cfg.source != nil || cfg.replicas > 0:
		return nil, invalid("Attach: neither a source of tokens nor WithReplicas has a meaning here")
	}
	owner = strings.TrimSuffix(owner, identity.DetachedSuffix)
	if err := checkOwner("Attach", owner); err != nil {
		return nil, err
	}
	a := acquisition{l: l, ctx: ctx, from: &owner}
	return a.acquireKey("attach", key, cfg, false)
}
