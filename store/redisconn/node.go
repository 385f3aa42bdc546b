package redisconn

import (
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/holdfast-go/holdfast/internal/bound"
	"github.com/holdfast-go/holdfast/internal/redis/wire"
	"github.com/holdfast-go/holdfast/store/clock"
)

const (
	dialLimit = 5 * time.Second
	readLimit = 5 * time.Second  // for the lane [wire.Reading], whose contexts need not have a deadline
	idleLimit = 15 * time.Second // longer than the default time between renewals

	// A connection can die without an error. When that of locks has owed a reply for stallTime, another is tried.
	stallTime = 200 * time.Millisecond

	maxPinned = 64 // connections to one server
)

// node is the connections to one address: a [wire.Link] and a [wire.Server]. All commands of locks share one connection,
// and those of the lane [wire.Reading] another.
type node struct {
	router     *router
	addr       string
	guard      wire.Guard
	subscriber subscriber
	pinned     chan struct{} // one element for each connection that is pinned
	forgotten  atomic.Bool   // the address has left the Cluster

	mu             sync.Mutex
	locks, reading *conn   // nil: none
	spare          []*conn // for Pin
	conns          map[*conn]struct{}
	reaping        bool
	watching       bool // replaceIfSilent is due, or running
}

func newNode(r *router, addr string) *node {
	n := &node{router: r, addr: addr, pinned: make(chan struct{}, maxPinned), conns: make(map[*conn]struct{})}
	n.subscriber.client, _ = r.client.(Subscriber)
	n.subscriber.addr, n.guard = addr, r.newGuard(n)
	return n
}

// send sends one command on the connection of its lane.
func (n *node) send(ctx context.Context, lane wire.Lane, cmd wire.Command) wire.Reply {
	if lane == wire.Reading {
		return n.sendAll(ctx, lane, []wire.Command{cmd})[0]
	}
	c, err := n.take(ctx, lane)
	if err != nil {
		return wire.Reply{Err: err}
	}
	if err := c.admit(cmd); err != nil {
		n.put(c, nil)
		return wire.Reply{Err: err}
	}
	reply := c.send(ctx, cmd)
	n.put(c, reply.Err)
	return reply
}

func (n *node) sendAll(ctx context.Context, lane wire.Lane, cmds []wire.Command) []wire.Reply {
	c, err := n.take(ctx, lane)
	if err != nil {
		return slices.Repeat([]wire.Reply{{Err: err}}, len(cmds))
	}
	send := c.sendAll
	if lane == wire.Reading {
		send = c.read
	}
	replies := send(ctx, cmds)
	n.put(c, worstError(replies))
	return replies
}

// worstError returns the error among replies that says most about their connection.
func worstError(replies []wire.Reply) error {
	for _, r := range replies {
		if isBroken(r.Err) || isDemoted(r.Err) {
			return r.Err
		}
	}
	return replies[len(replies)-1].Err
}

// take returns the connection of a lane when it is ready. put must follow, unless there is an error.
func (n *node) take(ctx context.Context, lane wire.Lane) (*conn, error) {
	now := clock.Early()
	n.mu.Lock()
	shared := &n.reading
	if lane != wire.Reading {
		shared = &n.locks
		n.watch(stallTime)
	}
	if *shared == nil {
		*shared = n.dial(lane != wire.Reading)
	}
	c := *shared
	c.use(now)
	n.mu.Unlock()
	return c, n.await(ctx, c)
}

// await waits until a connection that is in use is ready. After an error it is no longer in use.
func (n *node) await(ctx context.Context, c *conn) error {
	err := c.awaitDial(ctx)
	if err != nil {
		n.put(c, err)
	}
	return err
}

// put ends one use of a connection, whose commands have ended with err.
func (n *node) put(c *conn, err error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	c.users--
	c.usedAt = clock.Early()
	if isReply(err) {
		c.owingSince = 0
		if c.users > 0 {
			c.owingSince = c.usedAt
		}
	}
	suspect := c == n.reading && !isReply(err) // nothing watches it, because large batches look like silence
	if c.retired || suspect || isBroken(err) || isDemoted(err) || n.router.closed.Load() {
		n.retire(c)
	}
}

// retire gives a connection no further commands, and closes it as soon as it is not in use; mu is held.
func (n *node) retire(c *conn) {
	c.retired = true
	if n.locks == c {
		n.locks = nil
	}
	if n.reading == c {
		n.reading = nil
	}
	n.spare = slices.DeleteFunc(n.spare, func(other *conn) bool { return other == c })
	if c.users == 0 {
		n.discard(c)
	}
}

// discard closes a connection that is retired, also if it is in use or being dialed; mu is held.
func (n *node) discard(c *conn) {
	if _, open := n.conns[c]; !open {
		return
	}
	delete(n.conns, c)
	c.cancelDial()
	if c.ready.Load() {
		n.router.closing.Start(c.close) // ends at once, unless the client waits for a silent server
	}
}

// reap closes the connections that have long been idle. It runs while there are any.
func (n *node) reap() {
	n.mu.Lock()
	defer n.mu.Unlock()
	for c := range n.conns {
		kept := c == n.locks && n.router.needed.Load() // a held lock must not depend on a new connection
		if c.users == 0 && !kept && clock.Now().Sub(c.usedAt) >= idleLimit {
			n.retire(c)
		}
	}
	n.reaping = len(n.conns) > 0
	if n.reaping {
		time.AfterFunc(idleLimit, n.reap)
	}
}

func (n *node) connected() bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.locks != nil && n.locks.ready.Load()
}

// Check implements [wire.Link].
func (n *node) Check(ctx context.Context, fresh bool) error {
	if fresh {
		return n.checkOnNewConn(ctx)
	}
	c, err := n.take(ctx, wire.Ordinary)
	if err != nil {
		return err
	}
	err = c.identify(ctx)
	n.put(c, err)
	if err != nil && ctx.Err() == nil {
		n.mu.Lock()
		defer n.mu.Unlock()
		n.retire(c)
	}
	return err
}

// checkOnNewConn dials, which identifies the server. The connection stays if locks have none.
func (n *node) checkOnNewConn(ctx context.Context) error {
	c, err := n.dialAndWait(ctx)
	n.mu.Lock()
	defer n.mu.Unlock()
	c.users--
	if err == nil && !c.retired && n.locks == nil {
		n.locks, c.owingSince = c, 0
	} else {
		n.retire(c)
	}
	return err
}

// dialAndWait returns a new connection with one user, also with an error.
func (n *node) dialAndWait(ctx context.Context) (*conn, error) {
	n.mu.Lock()
	c := n.dial(true)
	c.users++
	n.mu.Unlock()
	return c, c.awaitDial(ctx)
}

// watch makes sure that replaceIfSilent runs after d, unless it is due or running; mu is held.
func (n *node) watch(d time.Duration) {
	if !n.watching {
		n.watching = true
		time.AfterFunc(d, n.replaceIfSilent)
	}
}

// replaceIfSilent closes the connection of locks if it is silent while the server replies on a new one, which takes its
// place. Its commands then fail, and are retried. It runs again while the connection is in use.
func (n *node) replaceIfSilent() {
	n.router.group.Add()
	defer n.router.group.Done()
	n.mu.Lock()
	defer n.mu.Unlock()
	if old := n.locks; old != nil && old.users > 0 && old.silentFor(clock.Now()) >= stallTime && n.router.ctx.Err() == nil {
		owingSince := old.owingSince
		// The first probes give up soon, as their own connections may hang. A distant server needs longer ones.
		limit := min(4*old.silentFor(clock.Now()), dialLimit)
		n.mu.Unlock()
		c, works := n.probe(limit)
		n.mu.Lock()
		c.users--
		if works && !c.retired && n.locks == old && old.owingSince == owingSince {
			n.retire(old)
			n.discard(old)
			n.locks, c.owingSince = c, 0
		} else {
			n.retire(c)
		}
	}
	n.watching = false
	if n.locks != nil && n.locks.users > 0 {
		next := stallTime - n.locks.silentFor(clock.Now())
		if next <= 0 { // the probe has failed
			next = stallTime
		}
		n.watch(next)
	}
}

// probe is dialAndWait, and reports whether the server replies. Then it leaves replies on other connections time to come.
func (n *node) probe(limit time.Duration) (c *conn, works bool) {
	n.router.Reload() // in a Cluster the server may have been replaced
	ctx, cancel := context.WithTimeout(n.router.ctx, limit)
	defer cancel()
	c, err := n.dialAndWait(ctx)
	return c, err == nil && isReply(c.send(ctx, wire.New("ping")).Err) && bound.Sleep(ctx, stallTime/4)
}

// Disconnect implements [wire.Link].
func (n *node) Disconnect() {
	n.mu.Lock()
	defer n.mu.Unlock()
	for c := range n.conns {
		n.retire(c)
	}
}

// ClientClosed implements [wire.Link].
func (n *node) ClientClosed() bool { return n.forgotten.Load() }

// SendHere implements [wire.Link].
func (n *node) SendHere(ctx context.Context, cmd wire.Command) wire.Reply {
	return n.send(ctx, wire.Ordinary, cmd)
}

// Send implements [wire.Server].
func (n *node) Send(ctx context.Context, cmd wire.Command) wire.Reply {
	return n.SendAll(ctx, []wire.Command{cmd})[0]
}

// SendAll implements [wire.Server]. It retries once, because the server may have closed an idle connection.
func (n *node) SendAll(ctx context.Context, cmds []wire.Command) []wire.Reply {
	replies := n.sendAll(ctx, wire.Reading, cmds)
	if err := worstError(replies); isBroken(err) || errors.Is(err, errDiscarded) {
		return n.sendAll(ctx, wire.Reading, cmds)
	}
	return replies
}

// DB implements [wire.Server].
func (n *node) DB() int { return -1 }
