package redisconn

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"sync/atomic"
	"time"

	"github.com/holdfast-go/holdfast/internal/bound"
	"github.com/holdfast-go/holdfast/internal/redis/wire"
	"github.com/holdfast-go/holdfast/internal/refusal"
	"github.com/holdfast-go/holdfast/store/clock"
)

// conn is one connection of a node, from the moment that it is asked for.
type conn struct {
	node       *node
	guarded    bool // the node's Guard sees it and its commands
	dialedAt   clock.Instant
	cancelDial context.CancelFunc
	dialDone   chan struct{}
	dialErr    error       // set before dialDone is closed
	ready      atomic.Bool // it is connected and identified; set under node.mu
	raw        Conn        // set before it is ready

	// Guarded by node.mu.
	users      int
	usedAt     clock.Instant
	owingSince clock.Instant // since when a reply is missing; 0: none is
	retired    bool
}

// use counts one more user; node.mu is held.
func (c *conn) use(now clock.Instant) {
	c.users++
	if c.owingSince == 0 {
		c.owingSince = now
	}
}

// silentFor returns for how long a connection that is ready has owed a reply; node.mu is held.
func (c *conn) silentFor(now clock.Instant) time.Duration {
	if c.owingSince == 0 || !c.ready.Load() {
		return 0
	}
	return now.Sub(c.owingSince)
}

// errDiscarded is the error of a dial that was given up, as when another connection has found a new primary.
var errDiscarded = errors.New("the connection was replaced")

// dialError is the error of a connection that has never been ready.
type dialError struct{ error }

func (e *dialError) Unwrap() error { return e.error }

func isDialError(err error) bool {
	_, ok := errors.AsType[*dialError](err)
	return ok
}

// brokenError is the error of a command whose connection has failed.
type brokenError struct{ error }

func (e *brokenError) Unwrap() error { return e.error }

func isBroken(err error) bool {
	if err == nil {
		return false
	}
	_, ok := errors.AsType[*brokenError](err)
	return ok
}

// backgroundContext returns the context for work that callers share. It is canceled by the end of the Locker, unless it
// begins after that: locks can be released after Close.
func (r *router) backgroundContext(limit time.Duration) (context.Context, context.CancelFunc) {
	if r.ctx.Err() != nil {
		return context.WithTimeout(context.Background(), limit)
	}
	return context.WithTimeout(r.ctx, limit)
}

// dial returns a connection that is being made in the background; mu is held.
func (n *node) dial(guarded bool) *conn {
	ctx, cancel := n.router.backgroundContext(dialLimit)
	c := &conn{node: n, guarded: guarded, dialedAt: clock.Now(), usedAt: clock.Now(), cancelDial: cancel, dialDone: make(chan struct{})}
	n.conns[c] = struct{}{}
	if !n.reaping {
		n.reaping = true
		time.AfterFunc(idleLimit, n.reap)
	}
	n.router.group.Start(func() { // ends within dialLimit
		defer close(c.dialDone)
		defer cancel()
		err := c.connect(ctx)
		switch {
		case err != nil && errors.Is(ctx.Err(), context.Canceled):
			err = errDiscarded
		case err != nil && ctx.Err() != nil:
			err = fmt.Errorf("no connection within %v: the server is silent, or the client's pool is exhausted", dialLimit)
		}
		c.finishDial(err)
	})
	return c
}

// awaitDial waits until the connection is ready.
func (c *conn) awaitDial(ctx context.Context) error {
	if c.ready.Load() {
		return nil
	}
	select {
	case <-c.dialDone:
		if c.dialErr != nil {
			return refusal.Unsent(c.dialErr)
		}
		return nil
	case <-ctx.Done():
		return refusal.Unsent(ctx.Err())
	}
}

// connect dials, and shows the connection to the Guard. Not every client can cancel a dial, so one that comes
// too late is closed.
func (c *conn) connect(ctx context.Context) error {
	type dialed struct {
		raw Conn
		err error
	}
	result := make(chan dialed)
	go func() { // ends by the client's own timeouts at the latest
		var d dialed
		d.err = refusal.Contain(func() (err error) {
			d.raw, err = c.node.router.connector.Connect(ctx, c.node.addr)
			return err
		})
		select {
		case result <- d:
		case <-ctx.Done():
			if d.err == nil {
				closeConn(d.raw)
			}
		}
	}()
	select {
	case d := <-result:
		if d.err != nil {
			return d.err
		}
		c.raw = d.raw
	case <-ctx.Done():
		return bound.Err(ctx)
	}
	if !c.guarded {
		return nil
	}
	return c.identify(ctx)
}

func (c *conn) finishDial(err error) {
	n := c.node
	n.mu.Lock()
	defer n.mu.Unlock()
	if _, wanted := n.conns[c]; err == nil && !wanted {
		err = errDiscarded
	}
	if err == nil {
		c.ready.Store(true)
		c.owingSince = 0
		if c.users > 0 {
			c.owingSince = clock.Now()
		}
		return
	}
	c.dialErr = &dialError{err}
	n.retire(c)
	n.discard(c)
	if c.raw != nil {
		n.router.closing.Start(c.close) // ends at once, unless the client waits for a silent server
	}
}

func (c *conn) identify(ctx context.Context) error {
	return revealLoginError(c.node.guard.Identify(ctx, guardConn{c}))
}

func (c *conn) close() { closeConn(c.raw) }

func closeConn(raw Conn) { _ = refusal.Contain(raw.Close) } // nothing can be done about an error

// admit returns an error if the Guard forbids a command now.
func (c *conn) admit(cmd wire.Command) error {
	if !c.guarded {
		return nil
	}
	if err := c.node.guard.Admit(cmd); err != nil {
		return refusal.Unsent(err)
	}
	return nil
}

// send sends a command without asking the Guard.
func (c *conn) send(ctx context.Context, cmd wire.Command) wire.Reply {
	var reply Reply
	err := refusal.Contain(func() error {
		reply = c.raw.Do(ctx, commandOf(cmd))
		return nil
	})
	if err != nil {
		reply.Err = err
	}
	return connReply(ctx, reply)
}

// sendAll sends the commands that the Guard admits.
func (c *conn) sendAll(ctx context.Context, cmds []wire.Command) []wire.Reply {
	return sendAdmitted(c.admit, cmds, func(admitted []wire.Command) []wire.Reply {
		translated := make([]Command, len(admitted))
		for i, cmd := range admitted {
			translated[i] = commandOf(cmd)
		}
		var results []Reply
		err := refusal.Contain(func() error {
			results = c.raw.DoAll(ctx, translated)
			if len(results) != len(translated) {
				return fmt.Errorf("the client has returned %d replies for %d commands", len(results), len(translated))
			}
			return nil
		})
		if err != nil {
			results = slices.Repeat([]Reply{{Err: err}}, len(translated))
		}
		replies := make([]wire.Reply, len(results))
		for i, r := range results {
			replies[i] = connReply(ctx, r)
		}
		return replies
	})
}

// read is sendAll within readLimit.
func (c *conn) read(ctx context.Context, cmds []wire.Command) []wire.Reply {
	limited, cancel := context.WithTimeout(ctx, readLimit)
	defer cancel()
	replies := c.sendAll(limited, cmds)
	for i, r := range replies {
		if !isReply(r.Err) && limited.Err() != nil && ctx.Err() == nil {
			replies[i].Err = fmt.Errorf("no reply within %v: %w", readLimit, os.ErrDeadlineExceeded)
		}
	}
	return replies
}

// connReply translates the reply of a [Conn]. An error that is neither the server's nor that of ctx is the connection's.
func connReply(ctx context.Context, r Reply) wire.Reply {
	if !isReply(r.Err) && ctx.Err() == nil {
		r.Err = &brokenError{r.Err}
	}
	return replyOf(r, false)
}

// guardConn is a conn as a [wire.Conn].
type guardConn struct{ c *conn }

func (g guardConn) Send(ctx context.Context, cmd wire.Command) wire.Reply {
	return hideLoginError(g.c.send(ctx, cmd))
}

func (g guardConn) Query(ctx context.Context, cmd wire.Command) wire.Reply { return g.Send(ctx, cmd) }
func (g guardConn) Addr() string                                           { return g.c.node.addr }
func (g guardConn) Dialed() clock.Instant                                  { return g.c.dialedAt }

func (g guardConn) DiscardOthers() {
	n := g.c.node
	n.mu.Lock()
	defer n.mu.Unlock()
	for c := range n.conns {
		if c != g.c {
			n.retire(c)
			n.discard(c)
		}
	}
}
