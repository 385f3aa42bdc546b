package link

import (
	"cmp"
	"context"
	"errors"
	"net"
	"sync/atomic"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/holdfast-go/holdfast/internal/redis/clients"
	"github.com/holdfast-go/holdfast/internal/refusal"
	"github.com/holdfast-go/holdfast/store/clock"
)

// defaultTimeout is the read timeout of go-redis.
const defaultTimeout = 5 * time.Second

// conn is one connection, used by one goroutine at a time. It dials when it is first used, and again
// when its session is no longer fit for use.
type conn struct {
	link       *Link
	ctx        context.Context // canceling it interrupts a command, which fails with the cause
	cancel     context.CancelCauseFunc
	epoch      atomic.Uint32 // [Link.epoch] when it dialed
	generation atomic.Uint32 // Link.generation then

	// What follows is guarded by Link.mu.
	requests  []*request // under way
	used      time.Time  // when the latest were sent
	preparing bool       // it will take the requests of its lane when it is ready
	proven    bool       // it has been answered on
	looks     int        // of the monitor, since then
	endTest   func()     // ends the test of a slow connection

	// What follows belongs to the goroutine that sends.
	batch   []redis.Cmder
	noDial  bool          // it is the caller's, which a handshake might keep beyond its deadline
	session *session      // nil: not connected
	dialed  clock.Instant // when the dial of the session began
	replica bool          // the Guard has found that the session leads to a replica

	addr     string // of the session's server
	outdated bool   // it works, but is to be replaced
	lent     bool   // it is used once more all the same, see [Link.lendParked]
}

func (l *Link) newConn() *conn {
	c := &conn{link: l}
	c.ctx, c.cancel = context.WithCancelCause(context.Background())
	c.epoch.Store(l.epoch())
	c.generation.Store(l.generation.Load())
	return c
}

func (c *conn) abandon() { c.cancel(errAbandoned) }

func (c *conn) close() {
	c.abandon()
	c.disconnect()
}

func (c *conn) disconnect() {
	if c.session != nil {
		c.session.close()
		c.session = nil
	}
}

// connected reports whether the handshake has succeeded.
func (c *conn) connected() bool { return c.session != nil && c.session.stage == established }

// connectError is the error of a command that was not sent, because the dial or the handshake failed.
type connectError struct {
	error
	inDial bool
}

func (e *connectError) Unwrap() error { return e.error }

// probeEvery is how often, in round trips, a long burst checks whether the user's client has been closed. Other round
// trips always check, which takes about a tenth of their processor time.
const probeEvery = 64

// errUnfit says that nothing was sent, because the connection would have to be replaced first.
var errUnfit = errors.New("the connection is no longer fit for use")

// prepare gives the conn a session that can be used. It returns errUnfit if it may not dial, or if its session is
// outdated. Dialers and hooks get the values of caller.
func (c *conn) prepare(caller context.Context) error {
	l := c.link
	lent := c.lent
	c.lent = false
	fit := c.connected() && !c.replica && c.generation.Load() == l.generation.Load() && c.session.reuse(c.ctx)
	inBurst := fit && c.session.burst > probeEvery && c.session.burst%probeEvery != 0
	if !inBurst && l.ClientClosed() {
		return redis.ErrClosed
	}
	if fit {
		c.outdated = c.epoch.Load() != l.epoch() || c.session.expired()
		if c.outdated && !lent {
			return errUnfit
		}
		return nil
	}
	c.disconnect()
	if err := c.ctx.Err(); err != nil {
		return err
	}
	if c.noDial {
		return errUnfit
	}
	return c.connect(valuesFrom{c.ctx, caller})
}

// connect gives the conn a new session.
func (c *conn) connect(ctx context.Context) error {
	l := c.link
	c.epoch.Store(l.epoch())
	c.generation.Store(l.generation.Load())
	c.dialed, c.outdated = clock.Now(), false
	socket, err := l.dial(ctx)
	if err != nil {
		return &connectError{error: err, inDial: true}
	}
	c.session, c.addr = c.newSession(newSocket(socket)), l.client.Options().Addr
	if remote := socket.RemoteAddr(); l.sentinel && remote != nil {
		c.addr = remote.String()
	}
	if err := c.identify(ctx); err != nil {
		return err
	}
	l.watchPrimary(ctx)
	return nil
}

// dial connects through the user's hooks and dialer. It returns after the client's timeout, or when ctx is canceled, even
// if they do not.
func (l *Link) dial(ctx context.Context) (net.Conn, error) {
	type result struct {
		conn net.Conn
		err  error
	}
	done := make(chan result)
	limited, cancel := context.WithTimeout(ctx, l.dialTimeout())
	defer cancel()
	returned := make(chan struct{})
	defer close(returned)
	go func() { // ends with the dialer
		r := result{err: errExited}
		defer func() {
			select {
			case done <- r:
			case <-returned:
				if r.err == nil {
					_ = r.conn.Close()
				}
			}
		}()
		if l.sentinel {
			r.conn, r.err = l.dialBySentinels(limited)
		} else {
			r.conn, r.err = l.callDialer(limited)
		}
	}()
	giveUp := ctx.Done() // an ordinary dialer returns after the timeout, and its error names the address
	if l.sentinel {
		giveUp = limited.Done()
	}
	select {
	case r := <-done:
		return r.conn, r.err
	case <-giveUp:
		return nil, cmp.Or(ctx.Err(), errSentinelsSilent)
	}
}

func (l *Link) dialTimeout() time.Duration {
	return cmp.Or(l.client.Options().DialTimeout, defaultTimeout)
}

func (l *Link) callDialer(ctx context.Context) (conn net.Conn, err error) {
	o := l.client.Options()
	err = refusal.Contain(func() (err error) {
		conn, err = chain(l.hooks.List(), redis.Hook.DialHook, o.Dialer)(ctx, o.Network, o.Addr)
		return err
	})
	return conn, err
}

// fitPipe returns how many commands may be written at a time to a net.Pipe, as tests use it. Replies are
// read when all is written, so all must fit into the server's buffer.
func fitPipe(cmds []redis.Cmder) int {
	const buffer, framing, other = 4000, 10, 100
	size := 0
	for i, cmd := range cmds {
		for _, arg := range cmd.Args() {
			text, _ := arg.(string)
			size += framing + cmp.Or(len(text), other)
		}
		if size > buffer {
			return max(i, 1)
		}
	}
	return len(cmds)
}

// send sends commands once. Each has its reply or its error afterwards. It returns the error that
// breaks the connection, if there is one. A new connection is made with the values of caller.
func (c *conn) send(caller context.Context, cmds []redis.Cmder) (broken error) {
	broken = refusal.Contain(func() error { return c.prepare(caller) })
	if errors.Is(broken, errUnfit) {
		return broken
	}
	return c.write(caller, cmds, broken)
}

// write is send for a connection whose preparation has ended with broken.
func (c *conn) write(caller context.Context, cmds []redis.Cmder, broken error) error {
	ctx := c.ctx
	if !c.connected() { // the handshake is yet to come
		ctx = valuesFrom{c.ctx, caller}
	}
	if broken == nil {
		cmds = c.link.admit(cmds)
		if c.replica {
			defer c.verifyReplica(ctx, cmds)
		}
	}
	for len(cmds) > 0 {
		part, err := cmds, broken
		if err == nil {
			if c.session.socket.isPipe() {
				part = cmds[:fitPipe(cmds)]
			}
			err = refusal.Contain(func() error { return c.session.roundTrip(ctx, part) })
		}
		_ = clients.Spread(err, part...)
		for _, cmd := range part {
			if breaksConn(cmd.Err()) {
				if c.ctx.Err() != nil {
					cmd.SetErr(context.Cause(c.ctx))
				}
				broken = cmd.Err()
			}
		}
		if !c.connected() {
			broken = cmp.Or(broken, err)
		}
		cmds = cmds[len(part):]
	}
	return broken
}

// breaksConn reports whether a connection is of no more use after err. One that leads to a replica is
// not, because after a failover only a new one reaches the primary.
func breaksConn(err error) bool {
	if err == nil || errors.Is(err, redis.Nil) || isNotAdmitted(err) {
		return false
	}
	text, answered := refusal.Text(err)
	return !answered || refusal.Says(text, "READONLY") || refusal.Says(text, "MASTERDOWN") || refusal.Says(text, "NOAUTH")
}

// valuesFrom is a context with the values of another.
type valuesFrom struct {
	context.Context
	values context.Context
}

func (c valuesFrom) Value(key any) any { return c.values.Value(key) }
