package memstore

import (
	"container/list"
	"context"
	"time"

	"github.com/holdfast-go/holdfast/store"
)

// waiter is a place in the queue of a lock.
type waiter struct {
	store.Waiter // without Waited
	since        time.Time
	element      *list.Element
	woken        chan struct{} // one element: the lock has changed
	awaits       int           // calls of Await in flight
	expiry       *time.Timer   // removes the place while there are none
}

// Await implements [store.Awaiter].
func (s *Store) Await(ctx context.Context, r store.Request) error {
	t := s.table
	var w *waiter
	err := t.request(ctx, r.Key, func(l *lock) error {
		w = l.waiters[r.Owner]
		if w == nil && r.MaxWaiters > 0 && len(l.waiters) >= r.MaxWaiters {
			held := l.refusal(r.Kind)
			held.TTL, held.Full = 0, true
			return held
		}
		if w == nil {
			w = l.join(store.Waiter{Owner: r.Owner, Kind: r.Kind, Holds: store.HoldsFrom(ctx)})
		}
		w.awaits++
		return nil
	})
	if err != nil {
		return err
	}
	defer t.change(r.Key, func(l *lock) {
		w.awaits--
		t.keepPlace(l, w, r.TTL)
	})
	for {
		var over bool
		var leaseEnds <-chan time.Time
		err := t.request(ctx, r.Key, func(l *lock) error {
			over = l.waiters[r.Owner] != w || l.admits(r)
			if !over && l.next() == w { // nothing wakes it when a lease just runs out
				leaseEnds = time.After(l.first().left())
			}
			return nil
		})
		if err != nil || over {
			return err
		}
		select {
		case <-w.woken:
		case <-leaseEnds:
		case <-ctx.Done():
		}
	}
}

// keepPlace keeps the place of w for ttl more, if no Await keeps it. w may be nil; t.mu is held.
func (t *Table) keepPlace(l *lock, w *waiter, ttl time.Duration) {
	if w == nil || w.awaits > 0 || l.waiters[w.Owner] != w {
		return
	}
	if w.expiry != nil {
		w.expiry.Stop()
	}
	var expiry *time.Timer
	expiry = time.AfterFunc(ttl, func() {
		t.change(l.key, func(l *lock) {
			if w.expiry == expiry && w.awaits == 0 {
				l.leave(w)
			}
		})
	})
	w.expiry = expiry
}

func (l *lock) join(who store.Waiter) *waiter {
	w := &waiter{Waiter: who, since: time.Now(), woken: make(chan struct{}, 1)}
	w.element, l.waiters[w.Owner] = l.queue.PushBack(w), w
	return w
}

// leave removes the place of w, if it still has one. w may be nil.
func (l *lock) leave(w *waiter) {
	if w == nil || l.waiters[w.Owner] != w {
		return
	}
	if w.expiry != nil {
		w.expiry.Stop()
	}
	delete(l.waiters, w.Owner)
	l.queue.Remove(w.element)
	w.wake()
	l.wakeNext()
}

// next returns the first waiter, or nil.
func (l *lock) next() *waiter {
	if front := l.queue.Front(); front != nil {
		return front.Value.(*waiter)
	}
	return nil
}

func (l *lock) wakeNext() {
	if w := l.next(); w != nil {
		w.wake()
	}
}

func (w *waiter) wake() {
	select {
	case w.woken <- struct{}{}:
	default:
	}
}
