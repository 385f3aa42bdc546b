package zookeeper

import (
	"context"
	"errors"

	"github.com/go-zookeeper/zk"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/store/clock"
	"github.com/holdfast-go/holdfast/store/queue"
)

// KeepsKinds says that it has limits and shared locks. Package queue has their rules.
func (s *zkStore) KeepsKinds() {}

// Share makes the node of r.Owner that of a reader.
func (s *zkStore) Share(ctx context.Context, r holdfast.Request) (g holdfast.Grant, err error) {
	p := &place{s: s, key: placeKey{r.Key, r.Owner}}     // not reserved: versions guard its writes
	_, path := s.holds(r.Lease, clock.Now().Add(-r.TTL)) // the lease stays as it is
	if path == "" {
		return g, p.lost()
	}
	c, err := s.link.connected(ctx)
	if err != nil {
		return g, err
	}
	var q queue.Queue
	// The first write changes nothing but the zxid, see queue.Queue.Share.
	for err = c.send(true, check(path)); err == nil; err = c.apply(q.Share(r.Fencing)) {
		tickets, err := p.queue(c)
		if err == nil {
			q, err = p.entries(c, tickets, func(q queue.Queue) bool { // up to a gap between the tokens
				return len(q) == 0 || q[0].Shared || int64(q[len(q)-1].Token-q[0].Token) >= int64(len(q))
			})
		}
		switch {
		case err != nil:
			return g, err
		case q.Index(path) != 0:
			return g, p.lost()
		case q[0].Shared:
			return q[0].Grant(r), nil
		}
	}
	if errors.Is(err, zk.ErrNoNode) {
		err = p.lost()
	}
	return g, err
}
