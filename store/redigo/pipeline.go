package redigo

import (
	"context"
	"fmt"
	"net"
	"slices"

	"github.com/gomodule/redigo/redis"

	"github.com/holdfast-go/holdfast/store/redisconn"
)

// maxQueued is how many calls may wait to be written, and as many for their replies. Further ones block.
const maxQueued = 1024

// pipeline is a [redisconn.Conn]. A connection of redigo allows one goroutine that writes and one that reads, so
// concurrent calls queue for those.
type pipeline struct {
	conn     redis.Conn
	unsent   chan *call
	inFlight chan *call
	ctx      context.Context // its cause is why the connection has ended
	fail     context.CancelCauseFunc
}

// call is one Do or DoAll.
type call struct {
	abandoned <-chan struct{}
	cmds      []redisconn.Command
	replies   chan []redisconn.Reply // one element
}

func newPipeline(conn redis.Conn) *pipeline {
	p := &pipeline{conn: conn, unsent: make(chan *call, maxQueued), inFlight: make(chan *call, maxQueued)}
	p.ctx, p.fail = context.WithCancelCause(context.Background())
	go func() { p.fail(p.write()) }() // ends with Close
	go func() { p.fail(p.read()) }()  // likewise
	return p
}

func (p *pipeline) Do(ctx context.Context, cmd redisconn.Command) redisconn.Reply {
	return p.DoAll(ctx, []redisconn.Command{cmd})[0]
}

func (p *pipeline) DoAll(ctx context.Context, cmds []redisconn.Command) []redisconn.Reply {
	c := &call{abandoned: ctx.Done(), cmds: cmds, replies: make(chan []redisconn.Reply, 1)}
	failAll := func(err error) []redisconn.Reply { return slices.Repeat([]redisconn.Reply{{Err: err}}, len(cmds)) }
	if p.ctx.Err() != nil {
		return failAll(fmt.Errorf("%w: %w", redisconn.ErrNotSent, context.Cause(p.ctx)))
	}
	for unsent := p.unsent; ; {
		select {
		case unsent <- c:
			unsent = nil
		case replies := <-c.replies:
			return replies
		case <-ctx.Done():
			return failAll(ctx.Err())
		case <-p.ctx.Done():
			if len(c.replies) > 0 { // a server that refuses a connection says why, and closes it
				return <-c.replies
			}
			return failAll(context.Cause(p.ctx))
		}
	}
}

func (p *pipeline) Close() error {
	p.fail(net.ErrClosed)
	return p.conn.Close()
}

// write sends the calls that have queued up in one write.
func (p *pipeline) write() error {
	for {
		var batch []*call
		select {
		case c := <-p.unsent:
			batch = append(batch, c)
		case <-p.ctx.Done():
			return nil
		}
		for range len(p.unsent) {
			batch = append(batch, <-p.unsent)
		}
		batch = slices.DeleteFunc(batch, (*call).isAbandoned)
		err := p.flush(batch)
		if err != nil {
			return err
		}
		for _, c := range batch {
			select {
			case p.inFlight <- c:
			case <-p.ctx.Done():
				return nil
			}
		}
	}
}

func (c *call) isAbandoned() bool {
	select {
	case <-c.abandoned:
		return true
	default:
		return false
	}
}

func (p *pipeline) flush(batch []*call) error {
	for _, c := range batch {
		for _, cmd := range c.cmds {
			if err := p.conn.Send(cmd.Args[0], arguments(cmd)...); err != nil {
				return err
			}
		}
	}
	return p.conn.Flush()
}

// read gives each call its replies, in order. If it can read without a timeout, it does so before there is a call, and so
// notices when the server closes an idle connection.
func (p *pipeline) read() error {
	_, readsAhead := p.conn.(redis.ConnWithTimeout)
	for {
		var replies []redisconn.Reply
		if readsAhead {
			replies = append(replies, replyOf(receive(p.conn)))
		}
		if err := p.conn.Err(); err != nil {
			return err
		}
		select {
		case c := <-p.inFlight:
			for len(replies) < len(c.cmds) {
				replies = append(replies, replyOf(receive(p.conn)))
			}
			c.replies <- replies
		case <-p.ctx.Done():
			return nil
		}
	}
}
