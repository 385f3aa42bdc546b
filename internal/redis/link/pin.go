package link

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/holdfast-go/holdfast/internal/bound"
	"github.com/holdfast-go/holdfast/internal/redis/clients"
	"github.com/holdfast-go/holdfast/internal/redis/wire"
	"github.com/holdfast-go/holdfast/internal/refusal"
)

// Pin calls fn with one connection that is not replaced if it breaks, for commands that block or
// depend on each other. Pinned connections delay no others; there are at most as many as the
// client's pool has. The connection is closed when ctx ends.
func (l *Link) Pin(ctx context.Context, fn func(*redis.Conn) error) (err error) {
	conn, unpin, err := l.pin(ctx, false)
	if err != nil {
		return err
	}
	defer func() {
		if interrupted := unpin(); interrupted && err != nil {
			err = ctx.Err()
		}
	}()
	return fn(conn)
}

// pin returns a connection as [Link.Pin] describes it. unpin gives it back, and reports whether ctx
// has interrupted it. The client's Limiter counts all that is sent on it as one operation.
func (l *Link) pin(ctx context.Context, renewal bool) (conn *redis.Conn, unpin func() (interrupted bool), err error) {
	select {
	case l.pinned <- struct{}{}:
	case <-ctx.Done():
		return nil, nil, ctx.Err()
	}
	limiter := l.client.Options().Limiter
	if limiter != nil {
		if err := refusal.Contain(limiter.Allow); err != nil {
			<-l.pinned
			return nil, nil, &limitedError{err}
		}
	}
	c, stop, failure := l.preparePinned(ctx, renewal)
	unpin = func() bool {
		interrupted := !stop()
		switch {
		case interrupted:
			failure = ctx.Err()
		case failure == nil:
			failure = c.session.broken
		}
		if failure == nil && c.replica { // it may have been promoted meanwhile
			failure = refusal.Contain(func() error { return c.identify(c.ctx) })
		}
		l.putPinned(c, failure)
		<-l.pinned
		if limiter != nil {
			limiter.ReportResult(failure)
		}
		return interrupted
	}
	if failure != nil {
		unpin()
		if errors.Is(failure, redis.ErrClosed) {
			failure = refusal.Final(failure)
		}
		return nil, nil, failure
	}
	return c.session.Conn, unpin, nil
}

// preparePinned returns a connection that is closed when ctx ends, until stop is called.
func (l *Link) preparePinned(ctx context.Context, renewal bool) (c *conn, stop func() bool, err error) {
	for {
		l.mu.Lock()
		if renewal && len(l.idle) == 0 && l.mayRenewOn(l.parked) { // awaitConn has not got its successor
			c, l.parked = l.parked, nil
			c.lent = true
		} else {
			c = l.take()
		}
		l.mu.Unlock()
		c.noDial = false
		stop = context.AfterFunc(ctx, c.abandon)
		err = l.prepareOrYield(ctx, c)
		if !errors.Is(err, errUnfit) {
			return c, stop, err
		}
		if !stop() {
			c.abandon() // now, so that the connection is not used again
		}
		l.putPinned(c, nil)
	}
}

// prepareOrYield prepares a connection, unless that is slow and the client's pool replies.
func (l *Link) prepareOrYield(ctx context.Context, c *conn) error {
	prepare := func() error { return c.prepare(ctx) }
	if c.connected() || l.guard == nil { // only a Router goes on to the pool
		return refusal.Contain(prepare)
	}
	var decided atomic.Bool
	defer time.AfterFunc(stallTime, func() {
		if l.poolReplies() && decided.CompareAndSwap(false, true) {
			c.abandon()
		}
	}).Stop()
	err := refusal.Contain(prepare)
	if !decided.CompareAndSwap(false, true) {
		return errPoolIsFaster
	}
	return err
}

// awaitConn returns an error if the Link has no idle connection and gets none. It lets a harmless command for key wait
// in a lane, which has the fallbacks for that.
func (l *Link) awaitConn(ctx context.Context, key string, renewal bool) error {
	l.mu.Lock()
	ready := l.hasCurrentConn() || l.closed
	l.mu.Unlock()
	if ready {
		return nil
	}
	sender := &l.Ordinary
	if renewal {
		sender = &l.Renewals
	}
	err := sender.exchange(ctx, []redis.Cmder{redis.NewCmd(ctx, "pttl", key)}, false)
	switch {
	case errors.Is(err, errAbandoned):
		return ctx.Err()
	case isConnectError(err):
		return err
	}
	return nil
}

// putPinned takes back a pinned connection. That its caller has canceled says nothing about the others.
func (l *Link) putPinned(c *conn, failure error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	c.used = time.Now()
	if failure == nil {
		l.put(c, nil)
		return
	}
	if c.proven && c.connected() && !errors.Is(failure, context.Canceled) {
		l.discardIdle()
	}
	l.discard(c)
}

// Pinned is one connection to the primary of the first command's key. It is not safe for concurrent use.
type Pinned struct {
	router  *Router
	renewal bool // it only renews locks
	borrow  bool // the connection is one of the client's pool

	link  *Link // nil before the first command
	conn  *redis.Conn
	unpin func() bool
	wrote bool // a command may have run
}

// Pin calls fn with a connection as [Link.Pin] does. If there is none, it calls fn again: with one of the client's
// pool, which ctx does not interrupt, or with one to the server that has the key by now. The client must not be Pooled.
func (r *Router) Pin(ctx context.Context, fn func(*Pinned) error) error { return r.pin(ctx, false, fn) }

// pin is Pin, with the fallbacks of [Link.Renewals] if renewal is set.
func (r *Router) pin(ctx context.Context, renewal bool, fn func(*Pinned) error) error {
	for n := 0; ; n++ {
		p := &Pinned{router: r, renewal: renewal}
		err := p.run(ctx, fn)
		if isConnectError(err) && p.link != nil && (p.link.poolMayWork(err) || p.link.poolReplies()) {
			return (&Pinned{router: r, borrow: true}).run(ctx, fn)
		}
		if !isConnectError(err) || !repeatable(err) || n >= r.retries {
			return err
		}
		r.client.Reload()
		if !bound.Sleep(ctx, stallTime) {
			return err
		}
	}
}

func (p *Pinned) run(ctx context.Context, fn func(*Pinned) error) (err error) {
	defer func() {
		if interrupted := p.release(); interrupted && err != nil {
			err = ctx.Err()
		}
	}()
	return fn(p)
}

// Process sends a command, and returns its error. It follows the redirects of a cluster, and then
// stays with the new server.
func (p *Pinned) Process(ctx context.Context, cmd redis.Cmder) error {
	err := chain(p.router.outerHooks(), redis.Hook.ProcessHook, p.send)(ctx, cmd)
	cmd.SetErr(err)
	return err
}

// ProcessAll sends commands in one round trip, and returns the first error. It follows redirects only for a
// single command, and only if none has run before: Wait would not cover a write on another connection.
func (p *Pinned) ProcessAll(ctx context.Context, cmds []redis.Cmder) error {
	if len(cmds) == 1 && !p.wrote {
		return p.Process(ctx, cmds[0])
	}
	return clients.Spread(chain(p.router.outerHooks(), redis.Hook.ProcessPipelineHook, p.sendAll)(ctx, cmds), cmds...)
}

func (p *Pinned) sendAll(ctx context.Context, cmds []redis.Cmder) error {
	if err := p.connect(ctx, cmds[0]); err != nil {
		return err
	}
	pipe := p.conn.Pipeline()
	_ = pipe.BatchProcess(ctx, p.link.admit(cmds)...) // it only collects them
	_, err := pipe.Exec(ctx)
	p.wrote = true
	return err
}

// connect makes sure that there is a connection, to the primary of cmd's key if it is the first.
func (p *Pinned) connect(ctx context.Context, cmd redis.Cmder) error {
	if p.conn != nil {
		return nil
	}
	l, err := p.router.LinkFor(ctx, FirstKey(cmd))
	p.link = l
	if err == nil && !p.borrow {
		err = l.awaitConn(ctx, FirstKey(cmd), p.renewal)
	}
	if err != nil {
		return err
	}
	return p.moveTo(ctx, l)
}

// Wait sends WAIT, and returns how many replicas have acknowledged the writes of this connection.
func (p *Pinned) Wait(ctx context.Context, replicas int, timeout time.Duration) (int64, error) {
	// Only go-redis can make a command that has a read timeout of its own. A pipeline does so without sending it.
	cmd := p.conn.Pipeline().(*redis.Pipeline).Wait(ctx, replicas, timeout)
	err := p.Process(ctx, cmd)
	return cmd.Val(), err
}

func (p *Pinned) send(ctx context.Context, cmd redis.Cmder) error {
	r := p.router
	if err := p.connect(ctx, cmd); err != nil {
		return err
	}
	err := p.process(ctx, cmd)
	for range r.retries {
		to, ok := r.redirect(p.link, err)
		if !ok {
			break
		}
		if err := p.moveTo(ctx, to.link); err != nil {
			return err
		}
		if to.asking {
			_ = p.conn.Process(ctx, redis.NewCmd(ctx, "asking")) // if it fails, so does cmd
		}
		cmd.SetErr(nil)
		err = p.process(ctx, cmd)
	}
	p.wrote = p.wrote || err == nil
	return err
}

// process sends a command on the present connection, if its server's Guard admits it.
func (p *Pinned) process(ctx context.Context, cmd redis.Cmder) error {
	if len(p.link.admit([]redis.Cmder{cmd})) == 0 {
		return cmd.Err()
	}
	return p.conn.Process(ctx, cmd)
}

func (p *Pinned) moveTo(ctx context.Context, l *Link) (err error) {
	p.release()
	p.link = l
	if !p.borrow {
		p.conn, p.unpin, err = l.pin(ctx, p.renewal)
		return err
	}
	if err := l.identifyPoolIfChanged(ctx); err != nil && !errors.Is(err, wire.ErrReplica) {
		return err
	}
	conn := l.client.Conn()
	p.conn, p.unpin = conn, func() bool {
		_ = conn.Close() // back to the pool
		return false
	}
	return nil
}

func (p *Pinned) release() (interrupted bool) {
	if p.conn == nil {
		return false
	}
	p.conn = nil
	return p.unpin()
}
