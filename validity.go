package holdfast

import (
	"time"

	"github.com/holdfast-go/holdfast/store/clock"
)

func (k *Lock) renewEvery() time.Duration { return k.config.renewalOf(k.ttl) }

// confirm moves the validity of a live lock after a command sent at sent has
// started its lease anew; l.mu is held. Validity never moves back here.
func (l *Locker) confirm(k *Lock, sent clock.Instant, lease time.Duration) {
	until := k.config.validUntil(sent, lease, k.holdEnd)
	if until > k.validUntil() {
		l.setValidity(k, until)
	}
	if k.tries = 0; k.extra != nil {
		k.extra.renewalErr = nil
	}
	k.renewAt = sent.Add(k.renewEvery())
	l.watch.renewals.Moved(k)
}

// renewBy makes the next renewal of a live lock due at the latest at at; l.mu is
// held.
func (l *Locker) renewBy(k *Lock, at clock.Instant) {
	k.renewAt = min(k.renewAt, at)
	l.watch.renewals.Moved(k)
}

func (l *Locker) setValidity(k *Lock, until clock.Instant) {
	k.until.Store(int64(until))
	l.watch.expiries.Moved(k)
}

// wakeWatchdog makes the watchdog look again.
func (l *Locker) wakeWatchdog() {
	select {
	case l.watch.wake <- struct{}{}:
	default:
	}
}

// tryLimit bounds a call for a held lock by half of its validity: one lost reply must not cost the lock.
func (k *Lock) tryLimit(now clock.Instant) time.Duration {
	return max(min(attemptLimit, k.validUntil().Sub(now)/2), time.Millisecond)
}
