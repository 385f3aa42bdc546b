package link

import (
	"cmp"
	"context"
	"errors"
	"math/rand/v2"
	"sync/atomic"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/redis/go-redis/v9/auth"

	"github.com/holdfast-go/holdfast/internal/redis/clients"
	"github.com/holdfast-go/holdfast/internal/refusal"
)

// stage is how far a session has come.
type stage uint8

const (
	dialed stage = iota
	inHandshake
	established
)

// session is one socket and the go-redis connection on it. It is used by one goroutine at a time.
//
// It is also that connection's only hook, which shows the user's hooks the commands that they have
// not seen yet: those of the handshake, and those of [Link.Pin].
type session struct {
	*redis.Conn
	link    *Link
	ctx     context.Context // of the conn; canceling it closes the socket
	socket  *socket
	unwatch func() bool // stops that

	stage    stage
	hooked   bool      // the next command has passed the user's hooks
	full     error     // the server's reply that it has no room for this connection
	broken   error     // see breaksConn
	expires  time.Time // zero: never
	lastUsed time.Time
	burst    uint // round trips in a row, each less than peekAfter after the one before

	refreshed   atomic.Pointer[auth.Credentials] // not yet sent to the server
	unsubscribe auth.UnsubscribeFunc
}

// newSession returns a session on socket. The handshake comes with its first command.
func (c *conn) newSession(socket *socket) *session {
	s := &session{link: c.link, ctx: c.ctx, socket: socket, lastUsed: time.Now()}
	s.unwatch = context.AfterFunc(c.ctx, func() { _ = socket.Close() })
	if o := c.link.client.Options(); o.ConnMaxLifetime > 0 {
		jitter := max(0, o.ConnMaxLifetimeJitter)
		s.expires = s.lastUsed.Add(o.ConnMaxLifetime - jitter + rand.N(2*jitter+1))
	}
	s.Conn = c.link.connector.open()
	s.AddHook(s)
	return s
}

func (s *session) close() {
	s.unwatch()
	_ = s.socket.Close()
	s.link.connector.release(s.Conn)
	if s.unsubscribe != nil {
		_ = refusal.Contain(s.unsubscribe)
	}
}

// peekAfter is how long a socket must have been idle to be checked before it is used. One that the
// server has closed more recently fails as if that had happened during the command.
const peekAfter = time.Millisecond

// reuse prepares the session for another command, and reports whether it is fit for that. It does
// what the pool of go-redis does with an idle connection.
func (s *session) reuse(ctx context.Context) bool {
	now := time.Now()
	idle, maxIdle := now.Sub(s.lastUsed), s.link.client.Options().ConnMaxIdleTime
	s.lastUsed = now
	s.burst++
	if idle >= peekAfter {
		s.burst = 0
	}
	switch {
	case s.broken != nil:
		return false
	case maxIdle > 0 && idle >= maxIdle:
		return false
	case idle >= peekAfter && !s.socket.quiet():
		return false
	}
	return s.reauthenticate(ctx) == nil
}

// expired reports whether the session has reached the lifetime in the client's options. It follows reuse.
func (s *session) expired() bool { return !s.expires.IsZero() && s.lastUsed.After(s.expires) }

// roundTrip sends commands that have passed the user's hooks.
func (s *session) roundTrip(ctx context.Context, cmds []redis.Cmder) error {
	s.hooked = true
	if len(cmds) == 1 {
		return s.Process(ctx, cmds[0])
	}
	pipe := s.Pipeline()
	_ = pipe.BatchProcess(ctx, cmds...) // it only collects them
	_, err := pipe.Exec(ctx)
	return err
}

func (*session) DialHook(next redis.DialHook) redis.DialHook { return next }

func (s *session) ProcessHook(next redis.ProcessHook) redis.ProcessHook {
	send := func(ctx context.Context, cmd redis.Cmder) error {
		if s.stage == dialed {
			return s.handshake(ctx, []redis.Cmder{cmd}, func(ctx context.Context) error { return next(ctx, cmd) })
		}
		return s.observe(next(ctx, cmd))
	}
	return func(ctx context.Context, cmd redis.Cmder) error {
		if s.hooked {
			s.hooked = false
			return send(ctx, cmd)
		}
		return refusal.Contain(func() error {
			return withHooks(s.link.client, divert{one: func(redis.ProcessHook) redis.ProcessHook { return send }}).Process(s.cancelable(ctx), cmd)
		})
	}
}

func (s *session) ProcessPipelineHook(next redis.ProcessPipelineHook) redis.ProcessPipelineHook {
	send := func(ctx context.Context, cmds []redis.Cmder) error {
		if s.stage == dialed {
			return s.handshake(ctx, cmds, func(ctx context.Context) error { return next(ctx, cmds) })
		}
		return s.observe(next(ctx, cmds))
	}
	return func(ctx context.Context, cmds []redis.Cmder) error {
		if s.hooked {
			s.hooked = false
			return send(ctx, cmds)
		}
		return refusal.Contain(func() error {
			client := withHooks(s.link.client, divert{many: func(redis.ProcessPipelineHook) redis.ProcessPipelineHook { return send }})
			return clients.Send(s.cancelable(ctx), client, true, cmds...)
		})
	}
}

type sessionKey struct{}

// handshake calls send, for which go-redis first sets up the connection.
func (s *session) handshake(ctx context.Context, cmds []redis.Cmder, send func(context.Context) error) error {
	s.stage = inHandshake
	ctx = context.WithValue(context.WithoutCancel(ctx), sessionKey{}, s)
	err := s.link.connector.withSocket(s.socket, func() error { return send(ctx) })
	if s.stage == established {
		return s.observe(err)
	}
	s.broken = &connectError{error: cmp.Or(s.full, err)}
	return fail(cmds, s.broken)
}

// cancelable returns the context for user code: the handshake's own context is never canceled.
func (s *session) cancelable(ctx context.Context) context.Context {
	if s.stage == inHandshake {
		return valuesFrom{s.ctx, ctx}
	}
	return ctx
}

var errFull = errors.New("the server has no room for another connection")

// observe records what the error of a command says about the session, and returns the error for go-redis.
func (s *session) observe(err error) error {
	switch {
	case err == nil:
	case s.stage == inHandshake && refusal.Has(err, "ERR max number of clients"):
		s.full = err
		return errFull // after an error reply to HELLO, go-redis would go on as with an old server
	case s.stage == established && breaksConn(err):
		s.broken = err
	}
	return err
}

// interceptHandshake wraps the callbacks of a handshake in o. They get a context that can be canceled,
// and a panic becomes an error, because go-redis would not give the connection back to its pool.
func interceptHandshake(o *redis.Options) {
	user := *o
	o.StreamingCredentialsProvider = nil
	o.CredentialsProviderContext = func(ctx context.Context) (username, password string, err error) {
		s := ctx.Value(sessionKey{}).(*session)
		err = refusal.Contain(func() (err error) {
			username, password, err = s.credentials(s.cancelable(ctx), &user)
			return err
		})
		return username, password, err
	}
	o.OnConnect = func(ctx context.Context, conn *redis.Conn) error {
		s := ctx.Value(sessionKey{}).(*session)
		if user.OnConnect != nil {
			err := refusal.Contain(func() error { return user.OnConnect(s.cancelable(ctx), conn) })
			if err != nil {
				return &connectError{error: err} // go-redis removes one layer
			}
		}
		s.stage = established
		return nil
	}
}
