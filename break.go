package holdfast

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/holdfast-go/holdfast/internal/redis/keyspace"
	"github.com/holdfast-go/holdfast/internal/refusal"
)

// Break takes the lock of key away from owner, the whole value that Inspect shows, and gives it
// to the first waiter. It is for an operator who knows that the holder does not need it any
// more, or must not have it. The holder's context ends with ErrLost, Reason LostBroken: at once, or
// half a second after the grant if that is later (then the Reason may be another); or at its next
// renewal, where it may not subscribe. What it still writes until then only a fencing token can stop.
//
// Errors: ErrNotHeld if the lock is not that owner's, which is also the answer when it was broken
// by a call whose answer was lost; ErrInvalid, also for other stores than one Redis;
// ErrUnavailable.
func (l *Locker) Break(ctx context.Context, key, owner string) error {
	if owner == "" {
		return invalid("Break: empty owner")
	}
	end := time.Now().Add(inspectLimit)
	// A waiter would lose its place by a release. That comes all the same if nobody
	// holds the lock: a call before this one may have broken it, without an answer.
	now, err := l.inspect(ctx, "Break", key)
	if err != nil {
		return err
	}
	if slices.ContainsFunc(now.Waiters, func(w WaiterInfo) bool { return w.Owner == owner }) {
		return fmt.Errorf("holdfast: break %q: %q only waits for it: %w", key, owner, ErrNotHeld)
	}
	limited, cancel := context.WithDeadline(ctx, end)
	defer cancel()
	full := l.config.prefix + key
	member := len(now.Holders) > 0 && !now.Holders[0].Exclusive()
	tell := func() error { l.redis.TellAll(limited, full, owner); return nil }
	err = l.breakLock(limited, full, owner, member, tell)
	var lost *LostError
	if errors.As(err, &lost) && lost.Reason == LostTaken && !member && keyspace.HasCompanions(full) {
		// The kind may have been read from an old primary, or before a Share.
		err = l.breakLock(limited, full, owner, true, tell)
	}
	switch {
	case errors.As(err, &lost):
		other := ""
		if now.Owner != "" && now.Owner != owner {
			other = fmt.Sprintf(", but by %q", now.Owner)
		}
		return fmt.Errorf("holdfast: break %q: it is not held by %q%s: %w", key, owner, other, ErrNotHeld)
	case err != nil:
		return withContext(ctx, unavailable("break", key, err))
	}
	return nil
}

// breakLock releases for another owner, and has its holder told. member says that the lock is not
// exclusive; one Redis need not know which other kind it is.
func (l *Locker) breakLock(ctx context.Context, key, owner string, member bool, tell func() error) error {
	_, err := l.ask(ctx, &call{op: opRelease, request: Request{Lease: Lease{Key: key, Owner: owner, Kind: Kind{Shared: member}}}})
	if err == nil || refusal.MayHaveRun(err) { // also by an earlier call, whose answer was lost: a holder that is told asks
		l.turns.Wake(key)
		l.verifyOwner(owner, true)
		_ = refusal.Contain(tell) // else it hears with its next renewal
	}
	return err
}
