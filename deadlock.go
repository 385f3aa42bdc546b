package holdfast

import (
	"context"
	"errors"

	"github.com/holdfast-go/holdfast/internal/identity"
	"github.com/holdfast-go/holdfast/internal/plain"
	"github.com/holdfast-go/holdfast/internal/redis/deadlock"
	"github.com/holdfast-go/holdfast/internal/refusal"
)

// Deadlocks returns the cycles of waits that stand now among the locks with the Locker's prefix,
// each in the form of DeadlockError.Cycle: for an operator. It changes nothing. Flows end their
// deadlocks by themselves, see WithDeadlockAfter; one that stays has members that do not look.
// Of a flow that holds very many locks some may not be seen.
//
// It goes through all keys of each master by SCAN, as List does, and looks at those that somebody
// waits for. It comes back when ctx ends (or with the client's own timeouts). Errors: ErrInvalid,
// also for other stores than one Redis; ErrUnavailable.
func (l *Locker) Deadlocks(ctx context.Context) (cycles [][]DeadlockWait, err error) {
	if err := l.needRedis(ctx, "Deadlocks"); err != nil {
		return nil, err
	}
	var found [][]deadlock.Edge
	if err := refusal.Contain(func() error { found, err = l.redis.Deadlocks(ctx, l.config.prefix); return err }); err != nil {
		return nil, withContext(ctx, unavailable("look for deadlocks", l.config.prefix, err))
	}
	for _, edges := range found {
		var cycle []DeadlockWait
		for _, e := range edges {
			cycle = append(cycle, deadlockWait(e))
		}
		cycles = append(cycles, cycle)
	}
	return cycles, nil
}

func deadlockWait(e deadlock.Edge) DeadlockWait {
	return DeadlockWait{
		Holder: identity.Holder(e.Owner), Owner: e.Owner, Key: e.Key, WaitsFor: e.WaitsFor,
		Since: e.Since, WaitingSince: e.Waits, Waits: e.Waits,
	}
}

// probeForDeadlock has a wait looked at for a deadlock if its flow holds locks, and else returns nil.
func (a *acquisition) probeForDeadlock(held []*Lock, interrupt context.CancelCauseFunc) *deadlock.Prober {
	l, k := a.l, a.k
	if l.redis == nil || k.config.deadlockAfterOf() == Unlimited || len(held) == 0 {
		return nil
	}
	owner := k.owner
	warn := func(msg string, err error) { k.config.warn(k.Key(), owner, msg, err) }
	w := deadlock.Wait{
		Lock:     deadlock.Lock{Key: k.key, Name: k.Key(), Owner: owner, Since: a.start},
		ForPlace: k.config.kind.Limit > 0,
		Every:    k.config.deadlockAfterOf(),
		Failed:   func(err error) { warn("cannot look for deadlocks", err) },
		Resolve: func(cycle []deadlock.Record) bool {
			found := &DeadlockError{Key: k.Key()}
			for _, r := range cycle {
				found.Cycle = append(found.Cycle, deadlockWait(r.Edge()))
			}
			if !k.config.breakDeadlocks {
				warn("deadlock: this flow yields", found)
				interrupt(found)
				return true
			}
			oldest := deadlock.Oldest(cycle)
			warn(plain.Text("deadlock: breaking the lock "+oldest.Name+" of "+oldest.Owner), found)
			if err := l.breakDeadlock(oldest, held); err != nil && !errors.Is(err, ErrLost) {
				warn("deadlock: the lock could not be broken", err)
			}
			return false
		},
	}
	for _, h := range held {
		w.Held = append(w.Held, deadlock.Lock{Key: h.key, Name: h.Key(), Owner: h.owner, Since: h.since, Context: h.ctx, Member: !h.kind().Exclusive()})
	}
	return deadlock.Start(l.open, l.redis, &l.group, w) // ends with the wait
}

// breakDeadlock breaks the lock of a record. It may go to the very flow that breaks it: that ends its
// wait, and must not end this. It may also be one of those held, perhaps by another Locker.
func (l *Locker) breakDeadlock(r deadlock.Record, held []*Lock) error {
	ctx, cancel := context.WithTimeout(l.open, attemptLimit)
	defer cancel()
	return l.breakLock(ctx, r.Key, r.Owner, r.Member, func() error {
		for _, k := range held {
			if k.owner == r.Owner && k.l != l {
				k.l.verifyOwner(k.owner, true)
			}
		}
		return l.redis.TellBroken(ctx, r)
	})
}
