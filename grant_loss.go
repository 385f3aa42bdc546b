package holdfast

import (
	"errors"
	"fmt"

	"github.com/holdfast-go/holdfast/internal/contract"
	"github.com/holdfast-go/holdfast/internal/fault"
	"github.com/holdfast-go/holdfast/internal/work"
	"github.com/holdfast-go/holdfast/store/clock"
)

// This file ends a live grant: it takes the grant from the watchdog, and reports a loss.

// drop takes a lock out of the watchdog's care, moves it to the next stage, and reports whether it was live.
// From then on nothing renews it. l.mu is held.
func (l *Locker) drop(g *grant, next stage) bool {
	was := g.stage
	g.stage = max(was, next)
	l.changed.Broadcast()
	if was != live {
		return false
	}
	g.first.among.disturb()
	l.watch.expiries.Remove(g)
	delete(l.watch.byOwner, g.owner)
	l.stopRenewing(g)
	g.stopHoldWarning()
	return true
}

// dropLost drops a live lock, notes why it was lost, and reports whether it was live. Then
// tellLoss must follow. l.mu is held.
func (l *Locker) dropLost(g *grant, why *LostError) bool {
	if g.stage != live {
		return false
	}
	g.loss.Store(why)
	g.extraForWrite().lostAt = clock.Now()
	return l.drop(g, gone)
}

// stopRenewing ends the renewals of a lock, also those under way; l.mu is held.
func (l *Locker) stopRenewing(g *grant) {
	l.watch.renewals.Remove(g)
	for _, f := range g.flights {
		if f != nil {
			if f.live--; f.live == 0 {
				f.cancel()
			}
		}
	}
	clear(g.flights[:])
}

// expire ends a lock whose validity has ended, and returns why; nil if a renewal
// has just been confirmed. Another goroutine may have dropped the lock and not yet
// ended its context: that is no reason to call it valid.
func (l *Locker) expire(g *grant) error {
	l.mu.Lock()
	if clock.Now() < g.validUntil() {
		l.mu.Unlock()
		return nil
	}
	err := g.expiredError()
	ended := l.dropLost(g, err)
	l.mu.Unlock()
	if ended {
		l.tellLoss(g)
	}
	return err
}

// expiredError tells why validity has ended; l.mu is held.
func (g *grant) expiredError() *LostError {
	if g.validUntil() >= g.holdEnd {
		text := fmt.Sprintf("the work hangs, or needs more than the maximum hold of %v: find out where it waits, "+
			"and otherwise raise WithMaxHold, or set it to holdfast.Unlimited", g.holdEnd.Sub(g.since))
		switch {
		case g.hold == holdDraining:
			text = "the leader's function has not returned, long after its context was canceled; make it return when its context is canceled"
		case !g.runsFunction():
			text = "Release was not called: it is missing, or " + text
		}
		return &LostError{Key: g.name(), Reason: LostMaxHold, Err: fault.Chain(text, ErrMaxHold)}
	}
	err := g.extraForRead().renewalErr
	if g.tries > 0 && (err == nil || contract.IsContextEnd(err)) {
		err = fmt.Errorf("no answer to %d renewals; check the server and the network", g.tries)
	}
	if err != nil {
		err = fault.OpaqueContext(err)
	}
	return &LostError{Key: g.name(), Reason: LostExpired, Err: err}
}

// notOurs is the loss of a lock of which the store says that it is not ours; l.mu is held.
func (g *grant) notOurs(lost *LostError) *LostError {
	reason := lost.Reason
	if g.suspicion == broken {
		reason = LostBroken
	}
	cause := lost.Err
	if errors.Is(cause, contract.ErrCopiesLeft) {
		// This is an instruction for the Locker, and does not explain the loss.
		cause = nil
	}
	return &LostError{Key: g.name(), Reason: reason, Err: cause}
}

// loseIfLive ends a lock of which the store says that it is not ours, and returns the loss; nil if
// it had ended before.
func (l *Locker) loseIfLive(g *grant, lost *LostError) *LostError {
	copiesLeft := errors.Is(lost.Err, contract.ErrCopiesLeft)
	l.mu.Lock()
	lost = g.notOurs(lost)
	held := l.dropLost(g, lost)
	if copiesLeft {
		g.extraForWrite().copiesLeft = true
		// The margin begins when the holder has been notified. The copies must also go if the lock had already expired.
		defer l.settleCopiesAfterMargin(g)
	}
	l.mu.Unlock()
	if !held {
		return nil
	}
	l.tellLoss(g)
	return lost
}

// loseIfTold ends a lock if the answer to a renewal of lease is a loss. One that a Share has overtaken
// says nothing.
func (l *Locker) loseIfTold(g *grant, lease Lease, answer error) {
	if lost, ok := errors.AsType[*LostError](answer); ok && lease.Kind == g.kind() {
		_ = l.loseIfLive(g, lost)
	}
}

// tellLoss ends the context of a lock after dropLost, and tells the log and the observer.
func (l *Locker) tellLoss(g *grant) {
	err, now := g.loss.Load(), clock.Now()
	g.first.end(&work.Ending{Cause: err, At: now})
	l.notify.Add(func() {
		var logged error = err
		if g.config.noRenewal && err.Reason == LostExpired {
			logged = fmt.Errorf("%w: it was acquired with WithoutRenewal: call Release or Extend in time", err)
		}
		l.warnings.warn(g, "lock lost", logged)
		g.endHold(now, err)
	})
}

// knownLost returns the loss that the server itself has already told.
func (g *grant) knownLost() *LostError {
	lost := g.loss.Load()
	if lost == nil || lost.Reason != LostGone && lost.Reason != LostTaken && lost.Reason != LostBroken {
		return nil
	}
	return lost
}
