package redlock

// A lock that always has waiters is never free between two holders, so a loop of TryAcquire would starve. This file lets such
// a caller leave a request in the key's queue. While that lasts, a release leaves the lock free every few seconds; see
// [quorum.LongPause] and lua/majority/pass.lua.

import (
	"slices"
	"time"

	"github.com/holdfast-go/holdfast"
)

// pauseRequestInterval is the minimum time between the requests of a Locker for one key.
const pauseRequestInterval = time.Second

// requestPauses asks for pauses if a caller that does not wait was refused by a holder from the queue. value and b are those
// of the caller's last try.
func (q *lines) requestPauses(r holdfast.Request, value string, b *ballot) {
	metQueue := slices.ContainsFunc(b.answers, func(a answer) bool { return isHandedOver(a.value) })

	// A place is refused while anybody waits, so a pause would not help.
	if !metQueue || !r.Exclusive() {
		return
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.pausesRequested.has(r.Key) {
		return
	}
	q.pausesRequested.add(r.Key, pauseRequestInterval)

	// The request travels with one more release of the refused value, because a release already copes with users that may
	// not touch the queue.
	h := q.s.newHold(r.Key, value, 0)
	h.requestsPauses = true
	for i := range h.instances {
		h.instances[i].Touched, h.instances[i].refused = true, true
	}
	h.release(0, byQuorum)
}
