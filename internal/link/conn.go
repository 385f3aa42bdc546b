package link

import (
	"cmp"
	"context"
	"errors"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/redis/go-redis/v9/maintnotifications"

	"github.com/holdfast-go/holdfast/internal/clients"
	"github.com/holdfast-go/holdfast/internal/refusal"
)

// conn is one connection: a go-redis client with the user's options, used by one at a time. So dialers,
// TLS, credentials and OnConnect work as they do for the user's client.
type conn struct {
	link   *Link
	client func() *redis.Client // made when it is first needed, without Link.mu
	ctx    context.Context      // its end interrupts a command, which fails with the cause
	cancel context.CancelCauseFunc
	unhook atomic.Pointer[func() bool] // of the latest socket from ctx

	// What follows is guarded by Link.mu.
	requests []*request // under way
	used     time.Time  // when the latest were sent
	proven   bool       // it has been answered on
	looks    int        // of the monitor, since then
	endTest  func()     // ends the test of a slow connection

	// What follows belongs to the goroutine that sends.
	batch   []redis.Cmder
	refused bool // it has no socket: the handshake has failed, or nothing was sent
}

func (l *Link) newConn() *conn {
	c := &conn{link: l}
	c.ctx, c.cancel = context.WithCancelCause(context.Background())
	c.client = sync.OnceValue(func() *redis.Client {
		client := redis.NewClient(c.options())
		client.AddHook(handshake{c})
		return client
	})
	return c
}

func (c *conn) abandon() { c.cancel(errAbandoned) }

func (c *conn) close() {
	if c.abandon(); !c.link.Borrows() {
		_ = refusal.Contain(func() error { return c.client().Close() }) // it is of no use either way
	}
}

// options returns the user's options, less all that concerns pools, repetition and caches.
func (c *conn) options() *redis.Options {
	o := *c.link.client.Options()
	o.Dialer = c.dial
	// Only one is ever used. But after PoolSize failed dials go-redis starts a goroutine that dials again
	// and outlives Close by a second.
	o.PoolSize, o.PipelinePoolSize, o.MinIdleConns, o.MaxIdleConns, o.MaxActiveConns = 2, -1, 0, 0, 0
	o.MaxRetries, o.DialerRetries, o.ContextTimeoutEnabled = -1, 1, false
	// Under RESP3 go-redis looks for push messages around each command, which costs system calls.
	o.Protocol, o.PushNotificationProcessor = 2, nil
	o.MaintNotificationsConfig = &maintnotifications.Config{Mode: maintnotifications.ModeDisabled}
	o.ClientSideCache, o.ClientSideCacheConfig, o.ClientSideCacheable, o.CommandMetadata = nil, nil, nil, nil
	o.ClientSideCacheTrackingMode = redis.TrackingModePlain
	o.ReadTimeout, o.WriteTimeout = socketLimit(o.ReadTimeout), socketLimit(o.WriteTimeout)
	return &o
}

// socketLimit turns a timeout, as Options reports it, into one that NewClient takes. A client
// without a timeout reports 0, and so its connections here get the default of go-redis.
func socketLimit(reported time.Duration) time.Duration {
	const noDeadlines = -2 // for sockets that have none
	if reported < 0 {
		return noDeadlines
	}
	return reported
}

// dialError is the error of a connection that could not be made.
type dialError struct{ error }

func (e *dialError) Unwrap() error { return e.error }

// dial connects through the user's hooks and dialer.
func (c *conn) dial(ctx context.Context, network, addr string) (net.Conn, error) {
	if err := c.ctx.Err(); err != nil {
		return nil, err
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(c.ctx, cancel)()
	dialed, err := chain(c.link.state.Hooks(), redis.Hook.DialHook, c.link.client.Options().Dialer)(ctx, network, addr)
	if err != nil {
		return nil, &dialError{err}
	}
	// The socket is closed before the client is: go-redis complains of a client that is closed while it reads.
	unhook := context.AfterFunc(c.ctx, func() { _ = dialed.Close() })
	if before := c.unhook.Swap(&unhook); before != nil {
		(*before)()
	}
	local := dialed.LocalAddr()
	c.link.sockets.Store(local == nil || local.Network() != "pipe")
	if system, ok := dialed.(systemConn); ok {
		return &socket{systemConn: system}, nil
	}
	return dialed, nil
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
// breaks the connection, if there is one.
func (c *conn) send(ctx context.Context, cmds []redis.Cmder) (broken error) {
	for len(cmds) > 0 {
		n := len(cmds)
		if !c.link.sockets.Load() && !c.link.Borrows() && broken == nil {
			n = fitPipe(cmds)
		}
		part, err := cmds[:n], broken
		if err == nil {
			err = refusal.Contain(func() error { return c.write(ctx, part) })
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
		cmds = cmds[n:]
	}
	c.refused = !c.proven && !c.link.Borrows() && c.client().PoolStats().TotalConns == 0
	return broken
}

// defaultTimeout is that of go-redis.
const defaultTimeout = 5 * time.Second

// write is one round trip. Only the hooks of a borrowed client get the values of ctx here.
func (c *conn) write(ctx context.Context, cmds []redis.Cmder) error {
	if client := c.link.client; c.link.Borrows() {
		if client.Options().ReadTimeout == 0 { // none: nothing else would end a read
			client = client.WithTimeout(defaultTimeout)
		}
		return clients.Send(lent{c.ctx, ctx}, client, clients.PoolIsFull(client), cmds...)
	}
	return clients.Send(hooked{c}, c.client(), false, cmds...)
}

// breaksConn reports whether a connection is of no more use after err. One that leads to a replica is
// not, because after a failover only a new one reaches the primary.
func breaksConn(err error) bool {
	if err == nil || errors.Is(err, redis.Nil) {
		return false
	}
	text, answered := refusal.Text(err)
	return !answered || refusal.Says(text, "READONLY") || refusal.Says(text, "MASTERDOWN") || refusal.Says(text, "NOAUTH")
}

// lent is a context with the values of another.
type lent struct {
	context.Context
	values context.Context
}

func (l lent) Value(key any) any { return l.values.Value(key) }
