package zookeeper

import (
	"context"
	"errors"

	"github.com/go-zookeeper/zk"

	"github.com/holdfast-go/holdfast"
)

// Leader tells of the first node of a lock, if that is exclusive and has not been released.
func (s *zkStore) Leader(ctx context.Context, key string) (none holdfast.Leader, err error) {
	p := &place{s: s, key: placeKey{key: key}}
	c, err := s.link.connected(ctx)
	if err == nil {
		err = p.sync(c)
	}
	if err != nil {
		return none, err
	}
	for {
		tickets, err := p.queue(c)
		if err != nil || len(tickets) == 0 {
			return none, err
		}
		switch e, err := c.entry(p.parent() + "/" + tickets[0].name); {
		case errors.Is(err, zk.ErrNoNode):
		case err != nil || !e.Exclusive() || e.Kept:
			return none, err
		default:
			return holdfast.Leader{Owner: e.Owner, Term: e.Token, Announcement: e.Announcement}, nil
		}
	}
}
