package holdfasttest

import (
	"slices"
	"time"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/fencing"
	"github.com/holdfast-go/holdfast/internal/identity"
)

// lock is one key. It is kept when the lock is free, for its counter. Server.mu is held for all methods.
type lock struct {
	holders []*holder // the one whose lease ends first comes first, after expire
	queue   []*place
	token   fencing.Token // the latest
	readers bool          // that is the readers'

	tick, tickUntil time.Time // the latest that has succeeded, and until when that is remembered
}

// holder is one lease.
type holder struct {
	owner        string
	kind         holdfast.Kind
	slots        []int
	token        fencing.Token
	announcement string
	until        time.Time
	kept         bool // it was released, and stays until its end
}

func (l *lock) expire() {
	l.remove(func(h *holder) bool { return time.Until(h.until) <= 0 })
	slices.SortStableFunc(l.holders, func(a, b *holder) int { return a.until.Compare(b.until) })
}

// remove ends the holds for which gone returns true.
func (l *lock) remove(gone func(*holder) bool) {
	if slices.ContainsFunc(l.holders, gone) {
		l.holders = slices.DeleteFunc(l.holders, gone)
		l.wake()
	}
}

func (l *lock) holder(owner string) *holder {
	if i := slices.IndexFunc(l.holders, func(h *holder) bool { return h.owner == owner }); i >= 0 {
		return l.holders[i]
	}
	return nil
}

// owned returns the holder of a lease, or a *LostError if the owner has none.
func (l *lock) owned(lease holdfast.Lease) (*holder, error) {
	switch h := l.holder(lease.Owner); {
	case h != nil && (!h.kept || lease.Keep > 0):
		return h, nil
	case len(l.holders) == 0:
		return nil, &holdfast.LostError{Key: lease.Key, Reason: holdfast.LostGone}
	}
	return nil, &holdfast.LostError{Key: lease.Key, Reason: holdfast.LostTaken}
}

// admits reports whether there is room for r, and no other waiter before it.
func (l *lock) admits(r holdfast.Request) bool {
	taken, limit := r.Places, r.Limit
	for _, h := range l.holders {
		if r.Exclusive() || h.kind.Shared != r.Shared {
			return false
		}
		taken, limit = taken+h.kind.Places, min(limit, h.kind.Limit)
	}
	return taken <= limit && (len(l.queue) == 0 || l.queue[0].owner == r.Owner)
}

// add makes r a holder, with the lowest slots that are free.
func (l *lock) add(r holdfast.Request) *holder {
	h := &holder{owner: r.Owner, kind: r.Kind, token: l.draw(r), announcement: r.Announcement, until: time.Now().Add(r.TTL)}
	taken := map[int]bool{}
	for _, other := range l.holders {
		for _, slot := range other.slots {
			taken[slot] = true
		}
	}
	for slot := 0; len(h.slots) < r.Places; slot++ {
		if !taken[slot] {
			h.slots = append(h.slots, slot)
		}
	}
	l.holders = append(l.holders, h)
	return h
}

// draw returns the token for r.
func (l *lock) draw(r holdfast.Request) fencing.Token {
	if !r.Fencing {
		return 0
	}
	if !r.Shared || !l.readers {
		if l.token++; r.ClockFloor {
			l.token = max(l.token, fencing.Token(time.Now().UnixMicro()))
		}
	}
	l.readers = r.Shared
	return l.token
}

// refusal names the holder whose lease ends first.
func (l *lock) refusal(key string) *holdfast.HeldError {
	if len(l.holders) == 0 {
		return &holdfast.HeldError{Key: key}
	}
	return &holdfast.HeldError{Key: key, Holder: identity.Holder(l.holders[0].owner), TTL: time.Until(l.holders[0].until)}
}

func (h *holder) grant(left time.Duration) holdfast.Grant {
	g := holdfast.Grant{Token: h.token, Left: left}
	if h.slots != nil {
		g.Slots = &h.slots
	}
	return g
}

// place is a waiter's place in the queue.
type place struct {
	owner string
	kind  holdfast.Kind
	since time.Time
	woken chan struct{} // one element: there is something new to see
	waits int           // Awaits under way
	dead  *time.Timer   // takes the place away when nobody asks for it any more; nil: it has not begun
}

// wake wakes the first waiter.
func (l *lock) wake() {
	if len(l.queue) > 0 {
		l.queue[0].wake()
	}
}

func (p *place) wake() {
	select {
	case p.woken <- struct{}{}:
	default:
	}
}

// find returns the place of owner; nil: it has none.
func (l *lock) find(owner string) *place {
	for _, p := range l.queue {
		if p.owner == owner {
			return p
		}
	}
	return nil
}

// leave takes a place away, if it is there.
func (l *lock) leave(p *place) bool {
	i := slices.Index(l.queue, p)
	if i < 0 {
		return false
	}
	if p.dead != nil {
		p.dead.Stop()
	}
	l.queue = slices.Delete(l.queue, i, i+1)
	p.wake()
	l.wake()
	return true
}
