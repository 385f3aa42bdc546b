package route

import (
	"context"
	"errors"
	"io"
	"net"

	"github.com/holdfast-go/holdfast/internal/redis/wire"
	"github.com/holdfast-go/holdfast/store/clock"
)

// This file records whether a server may have been down, for a Guard to which it does not identify itself.

// outage is what the failed dials to a server, and the replies since, say about that. It is guarded by node.mu.
type outage struct {
	failedAt  clock.Instant // The latest dial that has failed began then. It is 0 if the server is known to have stayed up since.
	upAt      clock.Instant // The latest reply that shows that the server has stayed up came then.
	poolDials int64         // The client's pool had made this many connections before the first failure since upAt.

	// poolIsVetted says that the Guard has seen the pool after a failed dial, and that the pool has not failed since. A reply on
	// a connection of our own resets it.
	poolIsVetted bool
}

// dialStart is the state of a node when a dial begins.
type dialStart struct {
	at        clock.Instant
	poolDials int64
}

func (n *node) dialStart() dialStart {
	dials, _ := n.pool.dials()
	return dialStart{clock.Now(), dials}
}

func (o *outage) isSuspected() bool { return o.failedAt != 0 }

// noteFailedDial ignores a dial that a reply has overtaken. If the clock cannot tell which came first, the failure counts.
func (o *outage) noteFailedDial(began dialStart) {
	if began.at < o.upAt {
		return
	}
	if !o.isSuspected() {
		o.poolDials = began.poolDials
	}
	o.failedAt = max(o.failedAt, began.at)
}

// notePoolReply notes a reply through the client's pool. The pool's other users may have made it reconnect to a new primary. So
// after a failed dial, a reply counts only if the pool has no newer connection that the Guard has not seen. A pool that does
// not count its dials must have been vetted instead.
func (o *outage) notePoolReply(p *pool, now clock.Instant) {
	if o.isSuspected() {
		mayHaveReconnected := !o.poolIsVetted
		if dials, known := p.dials(); known {
			mayHaveReconnected = dials != o.poolDials && !p.isIdentified()
		}
		if mayHaveReconnected {
			return
		}
	}
	o.upAt, o.failedAt = now, 0
}

// noteOwnReply notes a reply on a connection that the Guard has seen when it was new.
func (o *outage) noteOwnReply(now clock.Instant) { o.upAt, o.failedAt, o.poolIsVetted = now, 0, false }

// UnreachableAt implements [wire.Link].
func (n *node) UnreachableAt() clock.Instant {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.outage.failedAt
}

// trackSubscriptionDial calls dial, which opens a connection for subscriptions. A waiter may dial no other in a brief outage.
func (n *node) trackSubscriptionDial(ctx context.Context, dial func() error) error {
	began := n.dialStart()
	err := dial()
	// A client may also have no connection to spare, or no way to subscribe.
	failedInNetwork := is[*net.OpError](err) || errors.Is(err, io.EOF)
	if failedInNetwork && ctx.Err() == nil {
		n.mu.Lock()
		defer n.mu.Unlock()
		n.outage.noteFailedDial(began)
	}
	return err
}

// lazyPubSub is a connection for subscriptions whose client may dial only for the first command.
type lazyPubSub struct {
	wire.PubSub
	node    *node
	hasSent bool
}

func (p *lazyPubSub) Send(ctx context.Context, command, channel string) error {
	if p.hasSent {
		return p.PubSub.Send(ctx, command, channel)
	}
	p.hasSent = true
	return p.node.trackSubscriptionDial(ctx, func() error { return p.PubSub.Send(ctx, command, channel) })
}
