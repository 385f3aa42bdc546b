package redlock

// A lock that always has waiters is never free between two holders, so a loop of TryAcquire would starve. This file lets such
// a caller leave a request in the key's queue. While that lasts, a release leaves the lock free every few seconds; see
// [quorum.LongPause] and lua/majority/pass.lua.

import (
	"slices"
	"time"

	"github.com/holdfast-go/holdfast"
)

const (
	// A refused caller that is going to wait joins the queue within joinDelay plus joinTrips round trips.
	joinDelay = 20 * time.Millisecond
	joinTrips = 4

	// pauseRequestInterval is the minimum time between the requests of a Locker for one key.
	pauseRequestInterval = time.Second
)

// noteRefusedOutsider asks for pauses if a caller outside the queue was refused by a holder that came through it. value and b
// are those of its last try.
func (q *lines) noteRefusedOutsider(r holdfast.Request, value string, b *ballot) {
	metQueue := slices.ContainsFunc(b.answers, func(a answer) bool { return isHandedOver(a.value) })

	// A place is refused while anybody waits, so a pause would not help.
	if !metQueue || !r.Exclusive() {
		return
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	if !q.needsPauses(r) {
		return
	}

	// A brief wait, or one with WithoutQueue, begins with the same attempt. Only time tells whether the caller joins the queue.
	q.s.after(joinDelay+joinTrips*q.s.quorumTrip(), func() {
		q.mu.Lock()
		defer q.mu.Unlock()
		if q.needsPauses(r) {
			q.requestPauses(r.Key, value)
		}
	})
}

// needsPauses reports whether the caller has not tried to join the queue, and a new request is due; q.mu is held.
func (q *lines) needsPauses(r holdfast.Request) bool {
	return !q.joined.has(r.Owner) && !q.pausesRequested.has(r.Key)
}

// requestPauses sends the request with one more release of a refused value; q.mu is held. A release already copes with users
// that may not touch the queue.
func (q *lines) requestPauses(key, value string) {
	q.pausesRequested.add(key, pauseRequestInterval)
	h := q.s.newHold(key, value, 0)
	h.requestsPauses = true
	for i := range h.instances {
		h.instances[i].Touched, h.instances[i].refused = true, true
	}
	h.release(0, byQuorum)
}
