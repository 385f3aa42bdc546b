package holdfast

import (
	"time"

	"github.com/holdfast-go/holdfast/internal/settle"
	"github.com/holdfast-go/holdfast/store/clock"
)

// This file says what is given back in the background, and when; package settle does it.

// settleLimit bounds one release in the background.
const settleLimit = 2 * time.Second

// settleUnknown gives back the key of an acquisition that has failed, one of whose attempts may have
// taken it or may yet. deleted says that it has just been released.
func (l *Locker) settleUnknown(k *Lock, deleted bool) {
	l.settler.Add(settle.Entry{Lease: k.longestLease(), Deleted: deleted, Answered: k.cleaned})
}

// settleLost gives back the key of a lock whose validity has ended, and which a late answer says has been
// kept. That does not revive the lock, and must keep nobody out. But the holder has the margin to stop,
// as when the key ends by itself. l.mu is held.
func (l *Locker) settleLost(k *Lock) {
	stopped := k.validUntil().Add(k.config.marginOf(k.ttl))
	l.settler.Add(settle.Entry{Lease: k.longestLease(), Delay: max(0, stopped.Sub(clock.Now())), Answered: k.cleaned})
}

// settleOwner gives back a lock that an attempt has taken too late, under a value of the store's own.
func (l *Locker) settleOwner(asked Lease, owner string) {
	asked.Owner = owner
	l.settler.Add(settle.Entry{Lease: asked, Once: true})
}

// settlePlace gives up the place that k has in a queue, and the lock if that has been handed to it.
func (l *Locker) settlePlace(k *Lock) {
	l.settler.Add(settle.Entry{Lease: k.longestLease(), Once: true})
}

// cleaned notes that the settler has deleted the key of a lost lock before any Release. A later Release
// then reports the loss, even if the store remembers the deletion as a success: others may have had
// the lock since.
func (k *Lock) cleaned(err error, _, _ bool) {
	k.l.mu.Lock()
	defer k.l.mu.Unlock()
	k.release.cleaned = k.release.cleaned || err == nil && !k.release.asked
}
