package holdfasttest

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/holdfast-go/holdfast"
)

// store is the holdfast.Store of one Locker on a Server.
type store struct {
	*Server
	doubt func(owner string)
	made  time.Time // by the clock on the wall
}

// checkBubble refuses a Locker from outside of the synctest bubble that uses it: what that waits for is not of the
// bubble, whose time would stand still. There it is the year 2000 at first.
func (s *store) checkBubble() error {
	if time.Now().Before(s.made.AddDate(-1, 0, 0)) {
		return fmt.Errorf("holdfasttest: %w: the Locker was made outside of this synctest bubble: make it inside", holdfast.ErrInvalid)
	}
	return nil
}

// Configure makes the Locker known to the Server.
func (s *store) Configure(set holdfast.StoreSettings) error {
	if len(set.Options) > 0 {
		return fmt.Errorf("holdfasttest: %w: an option of another foundation", holdfast.ErrInvalid)
	}
	s.doubt, s.made = set.Doubt, time.Now().Round(0)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.lockers = append(s.lockers, s)
	return nil
}

// Drain makes the Server forget the Locker.
func (s *store) Drain(time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.lockers = slices.DeleteFunc(s.lockers, func(m *store) bool { return m == s })
}

// CheckCall refuses what the memory has not.
func (s *store) CheckCall(c holdfast.CallSettings) error {
	return c.Allow("holdfasttest", "WithFencing", "fencing.ClockFloor", "WithMinHold", "WithMaxWaiters", "WithLimit", "WithPlaces", "Shared")
}

// KeepsKinds says that it has limits and shared locks.
func (s *store) KeepsKinds() {}

// Guarantees tells that nothing fails here by itself.
func (s *store) Guarantees(holdfast.CallSettings) holdfast.Guarantees {
	return holdfast.Guarantees{Tokens: holdfast.TokensLinearizable, Failover: holdfast.KeptInFailover, Fair: true}
}

// answer calls fn with the lock of key, when the server answers.
func (s *store) answer(ctx context.Context, key string, fn func(*lock) error) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if err := s.ready(ctx); err != nil {
		return err
	}
	return fn(s.lock(key))
}

// Acquire gives the lock to r.Owner if there is room and nobody is before it.
func (s *store) Acquire(ctx context.Context, r holdfast.Request) (holdfast.Grant, error) {
	if err := s.checkBubble(); err != nil {
		return holdfast.Grant{}, err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if err := s.ready(ctx); err != nil {
		return holdfast.Grant{}, err
	}
	l := s.lock(r.Key)
	if h := l.holder(r.Owner); h != nil && !h.kept {
		return h.grant(time.Until(h.until)), nil
	}
	p := l.find(r.Owner)
	if !l.admits(r) {
		if p != nil {
			p.expireAfter(s.Server, l, r.TTL)
		}
		return holdfast.Grant{}, l.refusal(r.Key)
	}
	l.leave(p)
	return l.add(r).grant(0), nil
}

// Await waits until r.Owner is the first waiter and there is room.
func (s *store) Await(ctx context.Context, r holdfast.Request) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if err := s.ready(ctx); err != nil {
		return err
	}
	l := s.lock(r.Key)
	p := l.find(r.Owner)
	if p == nil {
		if r.MaxWaiters > 0 && len(l.queue) >= r.MaxWaiters {
			return &holdfast.HeldError{Key: r.Key, Holder: l.refusal(r.Key).Holder, Full: true}
		}
		p = &place{owner: r.Owner, kind: r.Kind, since: time.Now(), woken: make(chan struct{}, 1)}
		l.queue = append(l.queue, p)
	}
	p.waits++
	defer func() {
		p.waits--
		p.expireAfter(s.Server, l, r.TTL)
	}()
	for l.find(r.Owner) == p && !s.lock(r.Key).admits(r) { // without its place it was given up
		s.sleep(ctx, l, p)
		if err := s.ready(ctx); err != nil {
			return err
		}
	}
	return nil
}

// sleep waits until p may see something new; mu is held, but not while it waits.
func (s *store) sleep(ctx context.Context, l *lock, p *place) {
	var ended <-chan time.Time
	if l.queue[0] == p {
		timer := time.NewTimer(time.Until(l.holders[0].until))
		defer timer.Stop()
		ended = timer.C
	}
	s.mu.Unlock()
	defer s.mu.Lock()
	select {
	case <-p.woken:
	case <-ended:
	case <-ctx.Done():
	}
}

// expireAfter lets a place end after ttl, unless it is asked for again. Server.mu is held.
func (p *place) expireAfter(s *Server, l *lock, ttl time.Duration) {
	if p.waits > 0 || l.find(p.owner) != p {
		return
	}
	if p.dead != nil {
		p.dead.Stop()
	}
	var dead *time.Timer
	dead = time.AfterFunc(ttl, func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		if p.dead == dead && p.waits == 0 {
			l.leave(p)
		}
	})
	p.dead = dead
}

// Renew makes leases longer.
func (s *store) Renew(ctx context.Context, leases []holdfast.Lease) []error {
	s.mu.Lock()
	defer s.mu.Unlock()
	down := s.ready(ctx)
	errs := make([]error, len(leases))
	for i, lease := range leases {
		if errs[i] = down; down != nil {
			continue
		}
		h, err := s.lock(lease.Key).owned(lease)
		if errs[i] = err; err == nil && time.Until(h.until) < lease.TTL {
			h.until = time.Now().Add(lease.TTL)
		}
	}
	return errs
}

// Extend sets the end of a lease.
func (s *store) Extend(ctx context.Context, lease holdfast.Lease) error {
	return s.answer(ctx, lease.Key, func(l *lock) error {
		h, err := l.owned(lease)
		if err == nil {
			h.until = time.Now().Add(lease.TTL)
			l.wake() // it may end earlier
		}
		return err
	})
}

// Release gives back the lock, or a place in its queue.
func (s *store) Release(ctx context.Context, lease holdfast.Lease) error {
	return s.answer(ctx, lease.Key, func(l *lock) error {
		h, err := l.owned(lease)
		switch p := l.find(lease.Owner); {
		case p != nil:
			l.leave(p)
			return nil
		case err != nil:
			return err
		case lease.Keep > 0:
			h.kept, h.until = true, time.Now().Add(lease.Keep)
			l.wake()
		default:
			l.remove(func(other *holder) bool { return other == h })
		}
		return nil
	})
}

// Share makes an exclusive lock a shared one.
func (s *store) Share(ctx context.Context, r holdfast.Request) (g holdfast.Grant, err error) {
	err = s.answer(ctx, r.Key, func(l *lock) error {
		h, err := l.owned(r.Lease)
		if err == nil {
			h.kind, h.token = r.Kind, l.draw(r)
			g.Token = h.token
			l.wake()
		}
		return err
	})
	return g, err
}

// Leader tells who holds key.
func (s *store) Leader(ctx context.Context, key string) (leader holdfast.Leader, err error) {
	err = s.answer(ctx, key, func(l *lock) error {
		for _, h := range l.holders {
			if h.kind.Exclusive() && !h.kept {
				leader = holdfast.Leader{Owner: h.owner, Term: h.token, Announcement: h.announcement}
			}
		}
		return nil
	})
	return leader, err
}

// LastTick returns the latest tick that has succeeded, and the time.
func (s *store) LastTick(ctx context.Context, key string) (last, now time.Time, err error) {
	err = s.answer(ctx, key, func(l *lock) error {
		if now = time.Now(); now.Before(l.tickUntil) {
			last = l.tick
		}
		return nil
	})
	return last, now, err
}

// RecordTick remembers that a tick has succeeded.
func (s *store) RecordTick(ctx context.Context, key string, tick time.Time, keep time.Duration) error {
	return s.answer(ctx, key, func(l *lock) error {
		if now := time.Now(); !tick.Before(l.tick) || !now.Before(l.tickUntil) {
			l.tick, l.tickUntil = tick, now.Add(keep)
		}
		return nil
	})
}
