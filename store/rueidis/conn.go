package rueidis

import (
	"context"
	"slices"
	"sync/atomic"
	"time"

	driver "github.com/redis/rueidis"

	"github.com/holdfast-go/holdfast/store/redisconn"
)

// conn is a [redisconn.Conn]. A dedicated connection pipelines concurrent commands, and neither reconnects nor expires.
type conn struct {
	dedicated driver.DedicatedClient
	switched  func() bool // reports whether the client has moved on to another primary

	// The numbers of the latest call, and of the latest that was not canceled. Replies come in order, so only the
	// calls in between can still be in the client's queue.
	begun, finished atomic.Int64
}

// errSwitched is what a former primary replies once it has been demoted. Until then it would accept writes.
const errSwitched = redisconn.ServerError("READONLY the Sentinels have named another primary")

// safeQueueLength is half of the smallest queue that the client recommends, see its RingScaleEachConn.
const safeQueueLength = 128

// build does not mark the keys, which the client would check to be in one hash slot for the life of the connection.
func (c *conn) build(cmd redisconn.Command) driver.Completed {
	return c.dedicated.B().Arbitrary(cmd.Args...).Build()
}

func (c *conn) Do(ctx context.Context, cmd redisconn.Command) redisconn.Reply {
	if c.mayBlock() {
		return c.DoAll(ctx, []redisconn.Command{cmd})[0]
	}
	if c.switched() {
		return redisconn.Reply{Err: errSwitched}
	}
	defer c.finish(ctx, c.begun.Add(1))
	return replyOf(cmd, c.dedicated.Do(cancelable{ctx}, c.build(cmd)))
}

func (c *conn) DoAll(ctx context.Context, cmds []redisconn.Command) []redisconn.Reply {
	failAll := func(err error) []redisconn.Reply { return slices.Repeat([]redisconn.Reply{{Err: err}}, len(cmds)) }
	if c.switched() {
		return failAll(errSwitched)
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
	for i, result := range c.dedicated.DoMulti(cancelable{ctx}, built...) {
		replies[i] = replyOf(cmds[i], result)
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
type cancelable struct{ context.Context }

func (cancelable) Deadline() (time.Time, bool) { return time.Time{}, false }
