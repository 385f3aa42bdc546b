package holdfast

import (
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/holdfast-go/holdfast/internal/contract"
	"github.com/holdfast-go/holdfast/internal/schedule"
	"github.com/holdfast-go/holdfast/store/clock"
)

const (
	maxBatch = 500 // keys in one renewal

	// maxCalls is how many renewals may be under way at once to one Redis. More would only wait in
	// its queue, and be sent again from there. Where a part of the servers may hang, each full batch of
	// locks allows callsPerBatch more, so that they do not use up what the others need.
	maxCalls      = 128
	callsPerBatch = 8
)

// renewing is one lock in a batch, as it was when the batch was made.
type renewing struct {
	k     *Lock
	epoch int32
	ttl   time.Duration
}

// callLimit is how many renewals may be under way at once; l.mu is held.
func (l *Locker) callLimit() int {
	if l.oneServer() {
		return maxCalls
	}
	return maxCalls + callsPerBatch*(l.watch.expiries.Len()/maxBatch)
}

// takeDue takes the locks that are due for renewal into batches, and with them those
// that soon will be: locks taken at different moments so come to share a call.
// l.mu is held.
func (l *Locker) takeDue(now clock.Instant) (batches [][]renewing) {
	d := &l.watch
	if _, due := d.renewals.Due(now); !due {
		return nil
	}
	for d.renewals.Len() > 0 {
		k := d.renewals.All()[0]
		early := k.renewEvery() / 8
		if k.tries > 0 {
			early /= 4 // a retry waits for its pause
		}
		left := max(0, k.validUntil().Sub(now))
		if k.renewAt > now.Add(min(early, left/16)) { // less than the delay set below, or the loop would not end
			break
		}
		if !k.held() { // its parent has ended; Close still sees to its key
			l.stopRenewing(k)
			continue
		}
		if d.maySend(k, now) { // else the answers to its flights, or their ends, come first
			if n := len(batches); n == 0 || len(batches[n-1]) == maxBatch {
				if d.calls >= l.callLimit() {
					break
				}
				d.calls++
				batches = append(batches, nil)
			}
			batches[len(batches)-1] = append(batches[len(batches)-1], renewing{k, k.extraForRead().epoch, k.ttl})
			k.tries++
		}
		// The next one, in case no answer comes: one lost reply must not cost the lock. What is left
		// of the validity must do for several.
		k.renewAt = now.Add(max(min(k.renewEvery()/2, left/4), minRenewal))
		d.renewals.Moved(k)
	}
	return batches
}

// maySend reports whether another renewal of k may start; l.mu is held. While answers come, but late, one
// that is missing is not taken for lost: a second request would double the load.
func (d *watchdog) maySend(k *Lock, now clock.Instant) bool {
	if d.overloaded.Load() && now.Sub(d.lateAt) < k.renewEvery()/2 {
		return !slices.ContainsFunc(k.flights[:], func(f *flight) bool { return f != nil })
	}
	return slices.Contains(k.flights[:], nil)
}

// renewAll sends one batch, in as many calls as its keys have servers.
func (l *Locker) renewAll(batch []renewing) {
	parts := byServer(l, batch, func(r renewing) string { return r.k.key })
	l.mu.Lock()
	l.watch.calls += len(parts) - 1
	l.mu.Unlock()
	for _, part := range parts[1:] {
		l.group.Start(func() { l.renew(part) }) // ends with the store's answer
	}
	l.renew(parts[0])
}

// renew sends one call and takes in its results. A lock that has been released or
// lost since the batch was made is left out: no renewal starts after that.
func (l *Locker) renew(batch []renewing) {
	f := &flight{}
	l.mu.Lock()
	batch = slices.DeleteFunc(batch, func(r renewing) bool { return !r.k.held() || !r.k.swapFlight(nil, f) })
	leases, sent := make([]Lease, len(batch)), clock.Now()
	end := sent.Add(minTTL)
	for i, r := range batch {
		leases[i] = Lease{Key: r.k.key, Owner: r.k.owner, TTL: r.ttl, Kind: r.k.kind()}
		end = max(end, r.k.validUntil())
	}
	// No answer can help when the validity of all has ended: then the next calls
	// no longer wait for this one.
	ctx, cancel := context.WithTimeout(l.open, end.Sub(sent))
	defer cancel()
	f.live, f.cancel = len(batch), cancel
	l.mu.Unlock()
	if context.AfterFunc(ctx, l.freeCall); len(batch) == 0 {
		return
	}
	results, overlong := l.askRenew(ctx, leases)

	l.mu.Lock()
	now, share := clock.Now(), rand.Float64() // one share for all, so that they go on sharing calls
	if k := batch[0].k; results[0] == nil && k.held() {
		late := l.watch.expiries.Len() >= maxBatch && ctx.Err() == nil && k.renewedLate(now)
		if l.watch.overloaded.Store(late); late {
			l.watch.lateAt = now
		}
	}
	var labelled []*Lock
	for i, r := range batch {
		r.k.swapFlight(f, nil)
		if l.renewed(r, sent, now, share, results[i]); r.k.config.description != "" && results[i] == nil {
			labelled = append(labelled, r.k)
		}
	}
	l.mu.Unlock()
	for i, err := range results {
		l.loseIfTold(batch[i].k, leases[i], err)
	}
	l.writeLabels(labelled...)
	for _, i := range overlong {
		l.trim(batch[i].k, batch[i].epoch)
	}
}

// swapFlight replaces one of the lock's flights, and reports whether it had that; l.mu is held.
func (k *Lock) swapFlight(old, next *flight) bool {
	i := slices.Index(k.flights[:], old)
	if i >= 0 {
		k.flights[i] = next
	}
	return i >= 0
}

// renewedLate reports whether a renewal that is confirmed now has used up more than an eighth of the
// time between when it was due and the end of validity; l.mu is held.
func (k *Lock) renewedLate(now clock.Instant) bool {
	spare := k.config.validity(k.ttl) - k.renewEvery()
	return k.validUntil().Sub(now) < spare-spare/8 && k.validUntil() < k.holdEnd && now.Sub(k.since) > k.renewEvery()
}

// freeCall makes room for another renewal.
func (l *Locker) freeCall() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.watch.calls--; l.watch.calls == 0 {
		l.watch.overloaded.Store(false)
	}
	l.wakeWatchdog()
}

// renewed takes in the result of one renewal, unless that is a loss; l.mu is held.
func (l *Locker) renewed(r renewing, sent, now clock.Instant, share float64, err error) {
	switch k := r.k; {
	case !k.held():
		if k.stage == gone && err == nil && !k.release.done {
			l.settleLost(k)
		}
	case err == nil && r.epoch != k.extraForRead().epoch: // an Extend has overtaken it
	case err == nil && now >= k.validUntil():
		l.settleLost(k) // too late; the watchdog is about to end it
	case err == nil:
		l.confirm(k, sent, r.ttl)
		l.warnOfLongHold(k, now)
		if k.config.observer.Renewed != nil {
			l.notify.tell(&l.group, true, func() { k.config.renewed(k.Key()) })
		}
	case k.tries > 0 && !errors.Is(err, ErrLost): // else another try has been confirmed meanwhile
		l.retryRenewal(k, now, share, err)
	}
}

// retryRenewal arms the next try after one that failed: pauses grow from an
// eighth of the interval to half of it, but do not outlast the validity.
func (l *Locker) retryRenewal(k *Lock, now clock.Instant, share float64, err error) {
	k.extraForWrite().renewalErr = contract.MoreInformative(k.extraForRead().renewalErr, err)
	pause := schedule.Jitter(int(k.tries), k.renewEvery()/8+1, k.renewEvery()/2+1, share)
	l.renewBy(k, now.Add(max(min(pause, k.validUntil().Sub(now)/2), minRenewal)))
	if k.config.observer.RenewalFailed != nil {
		l.notify.tell(&l.group, true, func() { k.config.renewalFailed(k.Key(), opaqueContext{err}) })
	}
}
