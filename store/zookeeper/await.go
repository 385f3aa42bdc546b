package zookeeper

import (
	"context"
	"errors"
	"time"

	"github.com/go-zookeeper/zk"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/store/clock"
	"github.com/holdfast-go/holdfast/store/queue"
)

// connectLimit is how long a waiter is without a connection before it reports an outage to the Locker. Its place stays.
const connectLimit = 5 * time.Second

// Await takes a place at the end of the queue, or keeps the one that the owner has, and returns
// when it is its turn. It watches only the one before: of many waiters, one wakes. Only the first
// waiter for a place of a limit watches all.
func (s *zkStore) Await(ctx context.Context, r holdfast.Request) error {
	defer s.awaited(r.Lease)
	for {
		gone, c, err := s.await(ctx, r)
		if err != nil || gone == nil {
			return err
		}
		select {
		case <-gone:
		case <-c.gone: // another server may know more
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// awaited lets a place, if there still is one, last for another lease: its owner is about to
// acquire, or to release.
func (s *zkStore) awaited(l holdfast.Lease) {
	s.mu.Lock()
	p := s.places[placeKey{l.Key, l.Owner}]
	s.mu.Unlock()
	if p != nil {
		p.expireAt(clock.Now().Add(l.TTL), false)
	}
}

// await returns a channel that tells when it may be the owner's turn, and the connection that
// this depends on; nil: it is now.
func (s *zkStore) await(ctx context.Context, r holdfast.Request) (<-chan struct{}, *connection, error) {
	p, err := s.reservePlace(ctx, r.Lease, false)
	if err != nil {
		return nil, nil, err
	}
	defer p.unreserve()
	p.neverExpire()
	var watched string
	var changed <-chan struct{}
	for {
		limited, cancel := context.WithTimeout(ctx, connectLimit)
		c, err := s.connected(limited, r.TTL)
		cancel()
		if err != nil {
			return nil, nil, err
		}
		at, err := p.enqueue(ctx, c, queue.NewWaiter(ctx, r))
		if err != nil || at.holds {
			return nil, nil, err
		}
		if err := p.leaveIfFull(ctx, c, at, r); err != nil {
			return nil, nil, err
		}
		if changed != nil && at.watch == watched {
			return changed, c, nil
		}
		// An exclusive waiter needs the node to go, which watch would notice. The others look again, for a
		// change before the watch began.
		watched = at.watch
		if changed, err = p.watch(c, watched); err != nil || changed != nil && r.Exclusive() {
			return changed, c, err
		}
	}
}

// leaveIfFull gives up a new place that is one too many, and returns the refusal.
func (p *place) leaveIfFull(ctx context.Context, c *connection, at position, r holdfast.Request) error {
	if !at.made {
		return nil
	}
	if full, err := p.full(c, at, r.MaxWaiters); err != nil || !full {
		return err
	}
	if _, err := p.leave(ctx); err != nil {
		return err
	}
	return &holdfast.HeldError{Key: r.Key, Holder: at.tickets[0].holder(), Full: true}
}

// watch returns a channel that tells when a node has changed or gone, or for the lock's node when its children
// have; nil: it has gone already.
func (p *place) watch(c *connection, path string) (<-chan struct{}, error) {
	var gone <-chan struct{}
	if p.locked(func() { gone = p.s.watched[path] }); gone != nil {
		return gone, nil
	}
	var event <-chan zk.Event
	err := c.send(false, func(client *zk.Conn) (err error) { // ExistsW would leave a watch on what has gone
		if path == p.parent() {
			_, _, event, err = client.ChildrenW(path)
		} else {
			_, _, event, err = client.GetW(path)
		}
		return err
	})
	switch {
	case errors.Is(err, zk.ErrNoNode):
		return nil, nil
	case err != nil:
		return nil, err
	}
	return p.s.shareWatch(path, event), nil
}

// shareWatch notes that event tells when a node has changed. The client keeps a watch until it fires, also over
// connections, and when nobody waits for it any more: so all waiters for a node share one.
func (s *zkStore) shareWatch(path string, event <-chan zk.Event) <-chan struct{} {
	gone := make(chan struct{})
	s.mu.Lock()
	defer s.mu.Unlock()
	s.watched[path] = gone
	s.group.Start(func() { // ends with the node, the session or the link
		select {
		case <-event:
		case <-s.link.ctx.Done():
		}
		s.mu.Lock()
		defer s.mu.Unlock()
		if s.watched[path] == gone { // else another has watched it at the same moment
			delete(s.watched, path)
		}
		close(gone)
	})
	return gone
}
