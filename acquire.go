package holdfast

import (
	"context"
	"errors"

	"github.com/holdfast-go/holdfast/internal/identity"
)

// Acquire takes the lock of key. If somebody has it, it waits, first come first
// served among all processes, until ctx or WithWait ends. (After a holder has died, a
// call that finds the key free may come before the waiters. A store without queues,
// or a key whose braces leave no room for one, is polled, first come first served
// among the goroutines of this Locker.) ctx bounds the wait and the hold: when it ends,
// the context of the lock has ended with it and nothing is renewed any more; the key
// stays until Release, Close or the end of its TTL, because the work may still be cleaning up.
// A lock that then runs out is reported as lost. With [WithoutCancel] ctx bounds only the wait.
//
// Exactly one of lock and error is not nil. Errors: ErrNotAcquired,
// ErrUnavailable, ErrDeadlock, ErrInvalid, ErrClosed. One that came because ctx
// ended also matches ctx's error and cause.
func (l *Locker) Acquire(ctx context.Context, key string, opts ...Option) (*Lock, error) {
	return l.acquire(ctx, key, opts, true)
}

// TryAcquire makes one attempt to take the lock of key, without a place in the queue:
// it gets the lock only if that is free. It takes at most 5 seconds (and the timeout of
// WithReplicas) or the validity of the lease, whichever is shorter. Errors are those of
// Acquire.
func (l *Locker) TryAcquire(ctx context.Context, key string, opts ...Option) (*Lock, error) {
	return l.acquire(ctx, key, opts, false)
}

func (l *Locker) acquire(ctx context.Context, key string, opts []Option, wait bool) (*Lock, error) {
	cfg, err := l.settings(ctx, opts)
	if err != nil {
		return nil, err
	}
	a := acquisition{l: l, ctx: ctx}
	return a.acquireKey("acquire", key, cfg, wait)
}

// settings checks the arguments of a call, and returns its settings.
func (l *Locker) settings(ctx context.Context, opts []Option) (*config, error) {
	if l == nil || l.config == nil {
		return nil, invalid("nil or zero Locker")
	}
	if ctx == nil {
		return nil, invalid("nil context")
	}
	cfg, err := l.config.with(opts)
	if err == nil && cfg != l.config {
		err = l.checkCall(cfg)
	}
	return cfg, err
}

// acquireKey takes the lock of key, and tells the observer how that has ended.
func (a *acquisition) acquireKey(verb, key string, cfg *config, wait bool) (*Lock, error) {
	full, err := cfg.fullKey(key)
	if err != nil {
		return nil, err
	}
	if cfg.ticks() {
		return nil, invalid("ForTick, EachTick: only Do can tell whether a tick has succeeded")
	}
	a.k = &Lock{l: a.l, config: cfg, key: full, owner: identity.NewOwner(cfg.holder), ttl: cfg.ttl, scoped: a.scoped}
	a.finishing = a.l.serving.Err() != nil && len(heldIn(a.ctx, a.l.resource)) > 0
	if a.begin(wait); a.taken != nil && a.taken.err == nil {
		a.k.owner, a.unknown = a.taken.Owner, a.taken.repeated
	}
	k := a.k
	if err = a.enter(); err == nil {
		defer a.l.group.Done()
		if k, err = a.takeLock(wait && cfg.wait != 0); k != a.k {
			a.abandon()
		}
	}
	if err != nil {
		if err = a.report(verb, err); !errors.Is(err, ErrInvalid) {
			cfg.refused(key, a.start, err)
		}
		return nil, err
	}
	if k.root == nil {
		if cfg.description != "" && !a.described {
			a.l.writeLabels(k)
		}
		cfg.acquired(key, a.start, a.attempts)
	}
	return k, nil
}

// enter counts the acquisition, so that Close waits for it.
func (a *acquisition) enter() error {
	if a.ctx.Err() != nil {
		return errNotAsked
	}
	a.l.mu.Lock()
	defer a.l.mu.Unlock()
	if a.barred() {
		return ErrClosed
	}
	a.l.group.Add()
	a.l.acquiring.Add(a.k)
	return nil
}

// takeLock returns the lock, which is a nested one if the flow holds it already.
func (a *acquisition) takeLock(wait bool) (*Lock, error) {
	if nested, err := a.acquireNested(wait); nested != nil || err != nil {
		return nested, err
	}
	err := a.admit(wait)
	switch {
	case err != nil:
	case a.taken != nil:
		if a.attempts, err = 1, a.taken.err; err == nil {
			err = a.grant(Grant{Token: a.taken.token}, a.taken.sent)
		}
	case wait:
		err = a.waitForLock()
	case a.end != 0:
		err = a.waitForAnswer()
	default:
		err = a.makeAttempt(call{})
	}
	if err == nil && a.k.config.source != nil {
		err = a.drawToken()
	}
	if err != nil {
		return nil, err
	}
	return a.k, nil
}

// abandon ends an acquisition without its lock, and schedules the release of what it may have taken.
func (a *acquisition) abandon() {
	l, k := a.l, a.k
	l.mu.Lock()
	defer l.mu.Unlock()
	l.drop(k, gone)
	l.acquiring.Remove(k)
	switch {
	case a.unknown || k.attemptMayRun:
		l.settleUnknown(k, false)
	case a.queued && !k.awaiting:
		l.settlePlace(k)
	}
}
