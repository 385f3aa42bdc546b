package holdfast

import (
	"time"

	"github.com/holdfast-go/holdfast/store/clock"
)

// The watchdog starts the renewals of a Locker's locks, and ends those whose validity has ended. It is
// one goroutine, which lives while a lock is held. It never waits for a reply: renewals run on
// goroutines of their own (renewal.go), so a server that hangs cannot delay anybody's loss.

const (
	// maxSleep is how long the watchdog sleeps at most. Timers stand still while the
	// machine is suspended, so this is how late a loss can be told after that.
	maxSleep = 100 * time.Millisecond

	// wallJump is a difference between wall clock and elapsed time that makes the
	// watchdog ask the server about everything.
	wallJump = time.Second
)

// arm puts a live lock into the watchdog's care; l.mu is held.
func (l *Locker) arm(k *Lock, renewAt clock.Instant) {
	d := &l.watch
	d.expiries.Add(k)
	due := k.validUntil()
	if k.renewAt = renewAt; !k.config.noRenewal {
		d.renewals.Add(k)
		due = min(due, renewAt)
	}
	if d.idle = false; !d.running {
		d.running, d.wallSkew = true, readWallSkew()
		l.group.Start(l.watchLoop) // ends when no lock is live
	} else if due < d.next {
		l.wakeWatchdog()
	}
}

// watchLoop is the watchdog's goroutine.
func (l *Locker) watchLoop() {
	timer := time.NewTimer(maxSleep)
	defer timer.Stop()
	for {
		next, more := l.watchOnce()
		if !more {
			return
		}
		timer.Reset(next)
		select {
		case <-timer.C:
		case <-l.watch.wake:
			timer.Stop()
		}
	}
}

// watchOnce ends what has expired, sends what is due, and returns how long it may
// sleep. Contexts are ended before anything is sent, and with l.mu free.
func (l *Locker) watchOnce() (sleep time.Duration, more bool) {
	d := &l.watch
	l.mu.Lock()
	now := clock.Now()
	d.checkWallClock(now)
	lost := l.takeExpired(now)
	batches := l.takeDue(now)
	l.listenForBreaks(now)
	if d.next = d.expiries.Next(now.Add(maxSleep)); d.calls < l.callLimit() { // else an answer wakes it
		d.next = d.renewals.Next(d.next)
	}
	// It stays for one more sleep: a service that takes one short lock after the other need not start it each time.
	none := d.expiries.Len() == 0
	d.running, d.idle = !none || !d.idle && l.open.Err() == nil, none
	l.redis.Holding(!none)
	sleep, more = d.next.Sub(now), d.running
	l.mu.Unlock()
	for _, k := range lost {
		l.tellLoss(k)
	}
	for _, batch := range batches {
		l.group.Start(func() { l.renewAll(batch) }) // ends with the store's answer
	}
	return sleep, more
}

// expiry is when the watchdog reports a lock as lost: at the end of its validity. If its parent context has been
// canceled nobody trusts it any more, and a Release is in time until the end of the lease. l.mu is held.
func (k *Lock) expiry() clock.Instant { return k.validUntil().Add(k.extraForRead().overtime) }

// takeExpired drops the locks that have expired, and returns them; l.mu is held.
func (l *Locker) takeExpired(now clock.Instant) (lost []*Lock) {
	for k, due := l.watch.expiries.Due(now); due; k, due = l.watch.expiries.Due(now) {
		if !k.held() && k.extraForRead().overtime == 0 {
			k.extraForWrite().overtime = max(k.ttl-k.config.validity(k.ttl), time.Nanosecond)
			l.watch.expiries.Moved(k)
			continue
		}
		l.dropLost(k, k.expiredError())
		lost = append(lost, k)
	}
	return lost
}

// checkWallClock makes everything due when the wall clock has moved by itself: the
// machine may have been suspended without our knowing, or the server's clock may
// have been set as well. Nothing is declared lost for it. l.mu is held.
func (d *watchdog) checkWallClock(now clock.Instant) {
	skew := readWallSkew()
	if diff := skew - d.wallSkew; diff < wallJump && diff > -wallJump {
		return
	}
	d.wallSkew = skew
	for _, k := range d.renewals.All() {
		k.renewAt = now
	}
	d.renewals.MovedAll()
}

// readWallSkew is the wall clock minus elapsed time. Round drops the monotonic part.
func readWallSkew() time.Duration {
	return time.Duration(time.Now().Round(0).UnixNano()) - time.Duration(clock.Now())
}
