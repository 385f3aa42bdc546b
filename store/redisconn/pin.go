package redisconn

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/holdfast-go/holdfast/internal/redis/wire"
	"github.com/holdfast-go/holdfast/internal/refusal"
	"github.com/holdfast-go/holdfast/store/clock"
)

// Pin implements [wire.Client].
func (r *router) Pin(_ context.Context, lane wire.Lane, fn func(wire.Pinned) error) error {
	p := &pinned{router: r, limited: lane != wire.Renewals}
	defer p.release()
	return fn(p)
}

// pinned is a [wire.Pinned]. WAIT blocks its connection, so that is not the one which other commands share.
type pinned struct {
	router  *router
	limited bool  // it counts towards maxPinned; a renewal must not wait for acquisitions
	conn    *conn // nil before the first command
	failure error // the connection may be dead, or still blocked
	wrote   bool  // a command has run, so the connection cannot be replaced
}

func (p *pinned) Send(ctx context.Context, cmd wire.Command) wire.Reply {
	if p.wrote {
		return p.SendAll(ctx, []wire.Command{cmd})[0]
	}
	d := &delivery{cmd: cmd}
	for n, pending := 0, []*delivery{d}; n <= maxRedirects && len(pending) > 0; n++ {
		deliver(pending, func(cmds []wire.Command) []wire.Reply {
			err := p.connect(ctx, d)
			if err != nil {
				return slices.Repeat([]wire.Reply{{Err: err}}, len(cmds))
			}
			return p.exchange(ctx, cmds)
		})
		pending = p.router.retryable(ctx, pending)
	}
	p.wrote = d.reply.Err == nil
	return d.reply
}

// SendAll follows redirects only for a single command, and only if none has run before: Wait would not cover a write
// on another connection.
func (p *pinned) SendAll(ctx context.Context, cmds []wire.Command) []wire.Reply {
	if len(cmds) == 1 && !p.wrote {
		return []wire.Reply{p.Send(ctx, cmds[0])}
	}
	if !p.wrote {
		err := p.connect(ctx, &delivery{cmd: cmds[0]})
		if err != nil {
			return slices.Repeat([]wire.Reply{{Err: err}}, len(cmds))
		}
	}
	p.wrote = true
	return p.exchange(ctx, cmds)
}

func (p *pinned) Wait(ctx context.Context, replicas int, timeout time.Duration) (int64, error) {
	if !p.wrote {
		return 0, errors.New("WAIT without a write")
	}
	reply := p.Send(ctx, wire.New("wait", replicas, clock.Millis(timeout)))
	return reply.Int(), reply.Err
}

func (p *pinned) exchange(ctx context.Context, cmds []wire.Command) []wire.Reply {
	replies := p.conn.sendAll(ctx, cmds)
	err := worstError(replies)
	if (!isReply(err) && refusal.MayHaveRun(err)) || isDemoted(err) {
		p.failure = err
	}
	return replies
}

// connect makes sure that there is a working connection to the server of d.
func (p *pinned) connect(ctx context.Context, d *delivery) (err error) {
	if d.to == nil {
		d.to, err = p.router.nodeFor(ctx, d.cmd.FirstKey())
	}
	if err != nil {
		return refusal.Unsent(err)
	}
	n := d.to
	if p.conn != nil && p.conn.node == n && p.failure == nil {
		return nil
	}
	p.release()
	if p.limited {
		select {
		case n.pinned <- struct{}{}:
		case <-ctx.Done():
			return refusal.Unsent(ctx.Err())
		}
	}
	p.conn = n.takeSpare()
	p.failure = p.conn.awaitDial(ctx)
	return p.failure
}

func (p *pinned) release() {
	if p.conn == nil {
		return
	}
	n := p.conn.node
	n.putSpare(p.conn, p.failure)
	if p.limited {
		<-n.pinned
	}
	p.conn, p.failure = nil, nil
}

// takeSpare returns a connection that nobody else uses. It may not be ready yet.
func (n *node) takeSpare() (c *conn) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if last := len(n.spare) - 1; last >= 0 {
		c, n.spare = n.spare[last], n.spare[:last]
	} else {
		c = n.dial(true)
	}
	c.users++
	return c
}

// putSpare takes back a connection of takeSpare. If it has broken, the idle ones probably have too.
func (n *node) putSpare(c *conn, failure error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	c.users--
	c.usedAt = clock.Now()
	if failure == nil && !c.retired && !n.router.closed.Load() {
		n.spare = append(n.spare, c)
		return
	}
	n.retire(c)
	for isBroken(failure) && len(n.spare) > 0 {
		n.retire(n.spare[0])
	}
}
