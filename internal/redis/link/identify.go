package link

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/holdfast-go/holdfast/internal/redis/wire"
	"github.com/holdfast-go/holdfast/internal/refusal"
	"github.com/holdfast-go/holdfast/store/clock"
)

// This file shows a Link's own connections to its Guard.

// unverifiedError is the error of a command whose reply came from a server that could not be identified.
type unverifiedError struct{ error }

func (e *unverifiedError) Error() string    { return fmt.Sprintf("identifying the server: %v", e.error) }
func (e *unverifiedError) MayHaveRun() bool { return true }

// Check has the Guard identify the server again, on a new connection if fresh is set. It returns the Guard's error.
func (l *Link) Check(ctx context.Context, fresh bool) error {
	if l.pooled {
		return l.identifyPool(ctx)
	}
	l.mu.Lock()
	var c *conn
	if fresh {
		c = l.newConn()
	} else {
		c = l.take()
	}
	l.mu.Unlock()
	stop := context.AfterFunc(ctx, c.abandon)
	err := refusal.Contain(func() error {
		before := c.session
		c.noDial = false
		if err := c.prepare(context.Background()); err != nil || c.session != before {
			return err
		}
		return c.identify(c.ctx)
	})
	if !stop() {
		c.abandon() // now, so that the connection is not used again
	}
	if err == nil && c.replica {
		err = wire.ErrReplica
	}
	l.mu.Lock()
	if (err != nil && !c.outdated) || (fresh && l.hasCurrentConn()) {
		l.discard(c)
	} else {
		c.used = time.Now()
		l.put(c, nil)
	}
	for i := range l.lanes {
		l.dispatch(&l.lanes[i])
	}
	l.mu.Unlock()
	if errors.Is(err, errUnfit) {
		return l.Check(ctx, true)
	}
	return err
}

// identify shows the connection to the Guard. After an error it is no longer connected.
func (c *conn) identify(ctx context.Context) error {
	if c.link.guard == nil {
		return nil
	}
	err := c.link.guard.Identify(ctx, ownConn{c})
	if err == nil && !c.connected() { // the Guard has sent nothing, and go-redis makes the handshake with the first command
		ownConn{c}.Query(ctx, wire.New("hello", 2)) // it needs no permission, and any reply will do
		err = c.session.broken
	}
	c.replica = errors.Is(err, wire.ErrReplica)
	if c.replica || err == nil {
		return nil
	}
	if broken := c.session.broken; broken != nil {
		err = broken
	}
	c.disconnect()
	if _, replied := refusal.Text(err); replied || isConnectError(err) {
		return err
	}
	return &connectError{error: err}
}

func isConnectError(err error) bool {
	_, ok := errors.AsType[*connectError](err)
	return ok
}

// verifyReplica follows the commands on a connection that led to a replica, which may have been promoted just before
// they ran. If it has not, the connection is closed.
func (c *conn) verifyReplica(ctx context.Context, cmds []redis.Cmder) {
	verify(cmds, func() error { return c.identify(ctx) })
	if c.replica {
		c.disconnect()
	}
}

// verify calls identify if one of the commands has succeeded, and fails those if it returns an error.
func verify(cmds []redis.Cmder, identify func() error) {
	var err error
	asked := false
	for _, cmd := range cmds {
		if cmd.Err() != nil && !errors.Is(cmd.Err(), redis.Nil) {
			continue
		}
		if !asked {
			asked, err = true, refusal.Contain(identify)
		}
		if err != nil && !errors.Is(err, wire.ErrReplica) {
			cmd.SetErr(&unverifiedError{err})
		}
	}
}

// ownConn is a [wire.Conn] that belongs to the Link.
type ownConn struct{ *conn }

func (c ownConn) Process(ctx context.Context, cmd redis.Cmder) error {
	err := c.session.Process(ctx, cmd)
	if c.session.broken != nil {
		return errBroken // identify reports the cause
	}
	return err
}

var errBroken = errors.New("the connection has failed")

func (c ownConn) Send(ctx context.Context, cmd wire.Command) wire.Reply {
	return send(ctx, c.Process, cmd)
}

func (c ownConn) Query(ctx context.Context, cmd wire.Command) wire.Reply {
	c.session.hooked = true
	return c.Send(ctx, cmd)
}

func (c ownConn) Addr() string { return c.addr }

func (c ownConn) Dialed() clock.Instant { return c.dialed }

func (c ownConn) DiscardOthers() {
	c.generation.Store(c.link.generation.Add(1))
}
