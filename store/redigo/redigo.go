// Package redigo makes a Locker on a pool of github.com/gomodule/redigo.
//
// The Locker dials a few connections of its own with the pool's DialContext or Dial, so that nothing else in the program
// can use them up. They do not count towards MaxActive. For Sentinel, let that function dial the current primary.
// A Redis Cluster is not supported, as redigo has no client for one.
package redigo

import (
	"context"
	"errors"
	"fmt"

	"github.com/gomodule/redigo/redis"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/store/redisconn"
)

// New returns a Locker on the server of pool. It sends nothing; the first acquisition does. The pool stays the caller's.
// The options are those of [holdfast.New], and so is all that the Locker can do, except for Diagnose.
func New(pool *redis.Pool, opts ...holdfast.Option) (*holdfast.Locker, error) {
	if pool == nil || (pool.Dial == nil && pool.DialContext == nil) {
		return nil, fmt.Errorf("%w: a nil pool, or one without Dial and DialContext", holdfast.ErrInvalid)
	}
	return redisconn.New(adapter{pool}, opts...)
}

type adapter struct{ pool *redis.Pool }

var (
	_ redisconn.Connector  = adapter{}
	_ redisconn.Subscriber = adapter{}
)

func (a adapter) dial(ctx context.Context) (conn redis.Conn, err error) {
	if a.pool.DialContext != nil {
		conn, err = a.pool.DialContext(ctx)
	} else {
		conn, err = a.pool.Dial()
	}
	return conn, translate(err)
}

func (a adapter) Do(ctx context.Context, cmd redisconn.Command) redisconn.Reply {
	conn, err := a.pool.GetContext(ctx)
	if err != nil {
		return replyOf(nil, err)
	}
	defer func() { _ = conn.Close() }() // which only returns it to the pool
	return replyOf(redis.DoContext(conn, ctx, cmd.Args[0], arguments(cmd)...))
}

func (a adapter) Connect(ctx context.Context, _ string) (redisconn.Conn, error) {
	raw, err := a.dial(ctx)
	if err != nil {
		return nil, err
	}
	return newPipeline(raw), nil
}

func (a adapter) PubSub(ctx context.Context, _ string) (redisconn.PubSub, error) {
	raw, err := a.dial(ctx)
	if err != nil {
		return nil, err
	}
	return pubSub{raw}, nil
}

// pubSub is a [redisconn.PubSub].
type pubSub struct{ redis.Conn }

func (p pubSub) Send(_ context.Context, command, channel string) error {
	return errors.Join(p.Conn.Send(command, channel), p.Flush())
}

func (p pubSub) Receive(context.Context) (m redisconn.Message, err error) {
	fields, err := redis.Values(receive(p.Conn))
	if err == nil {
		_, err = redis.Scan(fields, &m.Kind, &m.Channel)
	}
	if err == nil && m.Kind == "message" {
		_, err = redis.Scan(fields[2:], &m.Payload)
	}
	return m, translate(err)
}

// receive waits for a reply without the connection's read timeout, if it can. The Locker has its own limits, and
// WAIT or a subscription may be silent for longer.
func receive(conn redis.Conn) (any, error) {
	if conn, ok := conn.(redis.ConnWithTimeout); ok {
		return conn.ReceiveWithTimeout(0)
	}
	return conn.Receive()
}

func arguments(cmd redisconn.Command) []any { return redis.Args{}.AddFlat(cmd.Args[1:]) }

func replyOf(value any, err error) redisconn.Reply {
	return redisconn.Reply{Value: value, Err: translate(err), SentOnce: true}
}

func translate(err error) error {
	if refusal, ok := errors.AsType[redis.Error](err); ok {
		return redisconn.ServerError(refusal)
	}
	return err
}
