package route

import (
	"context"
	"errors"

	"github.com/holdfast-go/holdfast/internal/redis/wire"
	"github.com/holdfast-go/holdfast/store/clock"
)

var errNoSibling = errors.New("no other connection to the primary is open")

// QuerySibling implements [wire.Conn].
func (g *guardConn) QuerySibling(ctx context.Context, cmd wire.Command) wire.Reply {
	c := g.takeSibling()
	if c == nil {
		return wire.Reply{Err: errNoSibling}
	}
	sentAt := clock.Early()
	reply := c.result(ctx, c.raw.Send(ctx, cmd))
	c.put(sentAt, reply.Err)
	return reply
}

// takeSibling returns the other connection to a primary that was used last, or nil. [conn.put] must follow.
func (g *guardConn) takeSibling() (latest *conn) {
	n, now := g.node, clock.Early()
	n.mu.Lock()
	defer n.mu.Unlock()
	for c := range n.conns {
		usable := c != g.own && c.stage == ready && c.primary.Load() && c.blocked == 0 && c.raw.State(now.Sub(c.usedAt)) != Dead
		if usable && (latest == nil || c.usedAt > latest.usedAt) {
			latest = c
		}
	}
	if latest == nil {
		return nil
	}
	return latest.use(now, usage{})
}
