// Code generated from store/rueidis by "go test ./internal/tests -run Valkey -update-valkey". DO NOT EDIT.

package valkey

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	driver "github.com/valkey-io/valkey-go"

	"github.com/holdfast-go/holdfast/store/redisconn"
)

// conn is a [redisconn.Conn]. A dedicated connection pipelines concurrent commands, and neither reconnects nor expires.
type conn struct {
	dedicated driver.DedicatedClient
	follower  *follower

	// The numbers of the latest call, and of the latest that was not canceled. Replies come in order, so only the
	// calls in between can still be in the client's queue.
	begun, finished atomic.Int64
}

// safeQueueLength is half of the smallest queue that the client recommends, see its RingScaleEachConn.
const safeQueueLength = 128

// build does not mark the keys, which the client would check to be in one hash slot for the life of the connection.
func (c *conn) build(cmd redisconn.Command) driver.Completed {
	arbitrary := c.dedicated.B().Arbitrary(cmd.Args...)
	if cmd.Args[0] == "wait" { // else the client ends the connection after its ConnWriteTimeout
		return arbitrary.Blocking()
	}
	return arbitrary.Build()
}

func (c *conn) Do(ctx context.Context, cmd redisconn.Command) redisconn.Reply {
	if c.mayBlock() {
		return c.DoAll(ctx, []redisconn.Command{cmd})[0]
	}
	if c.follower.moved() {
		return redisconn.Reply{Err: errMoved}
	}
	defer c.finish(ctx, c.begun.Add(1))
	call := &cancelable{Context: ctx}
	return call.reply(cmd, c.dedicated.Do(call, c.build(cmd)))
}

func (c *conn) DoAll(ctx context.Context, cmds []redisconn.Command) []redisconn.Reply {
	failAll := func(err error) []redisconn.Reply { return slices.Repeat([]redisconn.Reply{{Err: err}}, len(cmds)) }
	if c.follower.moved() {
		return failAll(errMoved)
	}
	if !c.mayBlock() {
		return c.doAll(ctx, cmds)
	}
	replies := make(chan []redisconn.Reply, 1)
	go func() { replies <- c.doAll(ctx, cmds) }() // ends with the connection at the latest
	select {
	case r := <-replies:
		return r
	case <-ctx.Done():
		return failAll(ctx.Err())
	}
}

func (c *conn) doAll(ctx context.Context, cmds []redisconn.Command) []redisconn.Reply {
	defer c.finish(ctx, c.begun.Add(1))
	built := make([]driver.Completed, len(cmds))
	for i, cmd := range cmds {
		built[i] = c.build(cmd)
	}
	replies := make([]redisconn.Reply, len(cmds))
	call := &cancelable{Context: ctx}
	for i, result := range c.dedicated.DoMulti(call, built...) {
		replies[i] = call.reply(cmds[i], result)
	}
	return replies
}

// mayBlock reports whether the client's queue may be full. A call then waits for room, and ignores its context.
func (c *conn) mayBlock() bool { return c.begun.Load()-c.finished.Load() >= safeQueueLength }

func (c *conn) finish(ctx context.Context, call int64) {
	if ctx.Err() == nil {
		c.finished.Store(call)
	}
}

func (c *conn) Close() error {
	c.dedicated.Close()
	return nil
}

// cancelable hides the deadline of a context. Given one, the client would ignore a cancellation before it, and close
// the connection when it passes.
type cancelable struct {
	context.Context
	watched atomic.Bool
}

func (*cancelable) Deadline() (time.Time, bool) { return time.Time{}, false }

func (c *cancelable) Done() <-chan struct{} {
	c.watched.Store(true)
	return c.Context.Done()
}

// reply is replyOf for a dedicated connection. The client does not say whether that had failed before the call. But it
// must watch the context while it waits for a reply, so a call that has not done so has sent nothing.
func (c *cancelable) reply(cmd redisconn.Command, result driver.ValkeyResult) redisconn.Reply {
	r := replyOf(cmd, result)
	if r.Err != nil && !c.watched.Load() && !isServerError(r.Err) {
		r.Err = fmt.Errorf("%w: %w", redisconn.ErrNotSent, r.Err)
	}
	return r
}

func isServerError(err error) bool {
	_, ok := errors.AsType[redisconn.ServerError](err)
	return ok
}
