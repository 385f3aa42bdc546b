package zookeeper

import (
	"context"
	"errors"
	"time"

	"github.com/go-zookeeper/zk"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/store/clock"
)

// holding is a lease that is being renewed.
type holding struct {
	p      *place
	path   string
	ttl    time.Duration
	result *error
}

// Renew shows by one write that the nodes of all leases are there and their session lives. One that is gone
// or refused must not cost the others: they are shown without it.
func (s *zkStore) Renew(ctx context.Context, leases []holdfast.Lease) []error {
	start := clock.Now()
	errs := make([]error, len(leases))
	for {
		var open []holding
		for i, l := range leases {
			if errs[i] != nil {
				continue
			}
			if p, path := s.holds(l, start); path != "" {
				open = append(open, holding{p, path, l.TTL, &errs[i]})
			} else {
				errs[i] = (&place{s: s, key: placeKey{l.Key, l.Owner}}).lost()
			}
		}
		if len(open) == 0 {
			return errs
		}
		fewer, err := s.confirm(ctx, open, start)
		if fewer {
			continue
		}
		for _, h := range open {
			*h.result = err
		}
		return errs
	}
}

// holds returns the place of a lease and the path of its node, and raises the end of the lease;
// "" if it is not held.
func (s *zkStore) holds(l holdfast.Lease, start clock.Instant) (p *place, path string) {
	p, path = s.heldNode(l)
	if path != "" {
		p.expireAt(start.Add(l.TTL), true)
	}
	return p, path
}

// heldNode is holds without a change of the lease.
func (s *zkStore) heldNode(l holdfast.Lease) (p *place, path string) {
	s.mu.Lock()
	if p = s.places[placeKey{l.Key, l.Owner}]; p != nil && p.held && s.link.lives(p.session) {
		path = p.path
	}
	s.mu.Unlock()
	return p, path
}

// confirm makes the write. fewer says that some leases are not to be shown again: their nodes are gone, or their
// results are there.
func (s *zkStore) confirm(ctx context.Context, all []holding, start clock.Instant) (fewer bool, err error) {
	c, err := s.link.connected(ctx)
	if err != nil {
		return false, err
	}
	paths, longest := make([]string, len(all)), time.Duration(0)
	for i, h := range all {
		paths[i], longest = h.path, max(longest, h.ttl)
		*h.result = c.checkTTL(h.ttl) // a server that was started anew may grant shorter sessions
		fewer = fewer || *h.result != nil
	}
	if fewer {
		return true, nil
	}
	if err = c.send(true, check(paths...)); err == nil {
		err = c.proveAlive(ctx, start.Add(longest), check(paths...))
	}
	if !errors.Is(err, zk.ErrNoNode) && !isFinal(err) {
		return false, err
	}
	for _, h := range all { // the server that has answered so knows which; a look needs the same rights
		switch _, err := c.czxid(h.path); {
		case errors.Is(err, zk.ErrNoNode):
			broken, _ := c.wasBroken(h.path) // After an error the loss has another reason.
			if broken {
				h.p.locked(func() { h.p.broken = true })
				s.broken(h.p.key.owner)
			}
			h.p.setNode(c, "")
			fewer = true
		case isFinal(err):
			*h.result, fewer = err, true
		case err != nil:
			return false, err
		}
	}
	return fewer, err
}

// Extend shows what Renew shows, and sets when this process ends the lease.
func (s *zkStore) Extend(ctx context.Context, l holdfast.Lease) error {
	if l.Keep > 0 && s.hasEnded() {
		return s.keepAfterClose(ctx, l)
	}
	start, shown := clock.Now(), l
	if l.Keep > 0 {
		// Nobody relies on the lease of a released lock, so it may be longer than the session can be shown to live.
		s.Releasing(l.Owner)
		s.holds(l, start) // This puts off the end of the lease, which could otherwise pass during the request.
		shown.TTL = 0
	}
	if err := s.Renew(ctx, []holdfast.Lease{shown})[0]; err != nil {
		return err
	}
	p, path := s.holds(l, start)
	if path == "" {
		return nil
	}
	p.expireAt(start.Add(l.TTL), false)
	if c := s.link.ready(); c != nil && l.Keep > 0 {
		c.markKept(path)
	}
	return nil
}

// reportExpired tells of the locks that have ended with their session, so that nobody waits for the next
// renewal. By then their validity is over, unless somebody has ended the session by force.
func (s *zkStore) reportExpired() {
	s.mu.Lock()
	var lost []string
	for k, p := range s.places {
		if p.held && !s.link.lives(p.session) {
			lost = append(lost, k.owner)
		}
	}
	s.mu.Unlock()
	for _, owner := range lost {
		s.verify(owner)
	}
}
