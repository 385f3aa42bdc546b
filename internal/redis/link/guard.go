package link

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/holdfast-go/holdfast/internal/redis/script"
	"github.com/holdfast-go/holdfast/internal/refusal"
	"github.com/holdfast-go/holdfast/store/clock"
)

// Guard learns which server the connections of a Link lead to, and decides which commands may be sent there. No
// reply reaches a caller before the Guard has seen the server that it came from.
type Guard interface {
	// Identify is called for each new connection, and by [Link.Check]. After an error the connection is closed and its
	// commands fail, unless the error is [ErrReplica].
	Identify(ctx context.Context, conn Conn) error

	// Admit is called just before a command is written. If it returns an error, the command fails with that instead.
	Admit(cmd redis.Cmder) error
}

// ErrReplica says that a connection leads to a replica. Its commands are sent all the same, because the server's own
// refusal may name the primary.
var ErrReplica = errors.New("the server is a replica")

// Conn is a connection as a [Guard] sees it. Only errors that the server has replied to the command are redis.Errors.
type Conn interface {
	// Process sends a command through the client's hooks.
	Process(ctx context.Context, cmd redis.Cmder) error
	// Query sends a command that has no keys, and that hooks need not see.
	Query(ctx context.Context, cmd redis.Cmder) error
	// Addr returns the server's address, for people.
	Addr() string
	// Dialed returns when the connection was asked for.
	Dialed() clock.Instant
	// Adopt makes the Link replace all its other connections, which lead to a former primary.
	Adopt()
}

// refusedError is the error of a command that a Guard did not admit.
type refusedError struct{ error }

func (e *refusedError) Unwrap() error    { return e.error }
func (e *refusedError) MayHaveRun() bool { return false }

func isRefused(err error) bool {
	_, refused := errors.AsType[*refusedError](err)
	return refused
}

// unverifiedError is the error of a command whose reply came from a server that could not be identified.
type unverifiedError struct{ error }

func (e *unverifiedError) Error() string    { return fmt.Sprintf("identifying the server: %v", e.error) }
func (e *unverifiedError) MayHaveRun() bool { return true }

// admit returns the commands that may be sent, and gives the others their errors.
func (l *Link) admit(cmds []redis.Cmder) []redis.Cmder {
	if l.guard == nil {
		return cmds
	}
	admitted, all := cmds, true
	for i, cmd := range cmds {
		switch err := l.guard.Admit(cmd); {
		case err != nil:
			cmd.SetErr(&refusedError{err})
			if all {
				admitted, all = cmds[:i:i], false
			}
		case !all:
			admitted = append(admitted, cmd)
		}
	}
	return admitted
}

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
		err = ErrReplica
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

// hasCurrentConn reports whether an idle connection leads to the present primary; mu is held.
func (l *Link) hasCurrentConn() bool {
	if len(l.idle) == 0 {
		return false
	}
	c := l.idle[len(l.idle)-1]
	return c.epoch.Load() == l.epoch() && c.switches.Load() == l.switches.Load() && c.reprievedUntil.IsZero()
}

// Any returns a way to send commands to this Link's server, whichever server their keys belong to.
func (l *Link) Any() script.Processor {
	if l.pooled {
		return poolConn{link: l}
	}
	return &l.Ordinary
}

// Disconnect makes the Link replace all its connections before they are used again.
func (l *Link) Disconnect() {
	l.switches.Add(1)
	l.mu.Lock()
	defer l.mu.Unlock()
	l.discardIdle()
	l.discardParked()
}

// identify shows the connection to the Guard. After an error it is no longer connected.
func (c *conn) identify(ctx context.Context) error {
	if c.link.guard == nil {
		return nil
	}
	err := c.link.guard.Identify(ctx, ownConn{c})
	if c.replica = errors.Is(err, ErrReplica); c.replica || err == nil {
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
		if err != nil && !errors.Is(err, ErrReplica) {
			cmd.SetErr(&unverifiedError{err})
		}
	}
}

// ownConn is a [Conn] that belongs to the Link.
type ownConn struct{ *conn }

func (c ownConn) Process(ctx context.Context, cmd redis.Cmder) error {
	err := c.session.Process(ctx, cmd)
	if c.session.broken != nil {
		return errBroken // identify reports the cause
	}
	return err
}

var errBroken = errors.New("the connection has failed")

func (c ownConn) Query(ctx context.Context, cmd redis.Cmder) error {
	c.session.hooked = true
	return c.Process(ctx, cmd)
}

func (c ownConn) Addr() string {
	if remote := c.session.socket.RemoteAddr(); c.link.sentinel && remote != nil {
		return remote.String()
	}
	return c.link.client.Options().Addr
}

func (c ownConn) Dialed() clock.Instant { return c.dialed }

func (c ownConn) Adopt() {
	c.switches.Store(c.link.switches.Add(1))
}

// The client's pool does not show its connections. So the Guard sees the pool as one, whenever that has dialed.

// throughPool calls send with those of the commands that may be sent. Each has its reply or its error afterwards.
func (l *Link) throughPool(ctx context.Context, cmds []redis.Cmder, send func([]redis.Cmder)) {
	_ = l.identifyPoolIfChanged(ctx) // the commands meet the same error
	if cmds = l.admit(cmds); len(cmds) > 0 {
		send(cmds)
		verify(cmds, func() error { return l.identifyPoolIfChanged(ctx) })
	}
}

func (l *Link) identifyPoolIfChanged(ctx context.Context) error {
	if l.guard == nil {
		return nil
	}
	open, removed := poolCounts(l.client)
	if open+removed == l.poolDials.Load() {
		return nil
	}
	err := l.identifyPool(ctx)
	if err == nil {
		l.poolDials.Store(open + removed)
	}
	return err
}

func (l *Link) identifyPool(ctx context.Context) error {
	return l.guard.Identify(ctx, poolConn{l, clock.Now()})
}

// poolConn is the client's pool as a [Conn].
type poolConn struct {
	link  *Link
	asked clock.Instant
}

func (p poolConn) Process(ctx context.Context, cmd redis.Cmder) error {
	client := withHooks(p.link.client, divert{})
	err := detach(ctx, p.link.group, []redis.Cmder{cmd}, func(copies []redis.Cmder) error { return client.Process(ctx, copies[0]) })
	if breaksConn(err) || refusal.Has(err, "WRONGPASS") {
		return &unverifiedError{err}
	}
	return err
}

func (p poolConn) Query(ctx context.Context, cmd redis.Cmder) error { return p.Process(ctx, cmd) }
func (p poolConn) Addr() string                                     { return p.link.client.Options().Addr }
func (p poolConn) Dialed() clock.Instant                            { return p.asked }
func (p poolConn) Adopt()                                           { p.link.switches.Add(1) }
