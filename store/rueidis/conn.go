package rueidis

import (
	"context"
	"errors"
	"net"
	"sync"
	"time"

	driver "github.com/redis/rueidis"

	"github.com/holdfast-go/holdfast/store/redisconn"
)

// conn is a [redisconn.Conn]. A dedicated connection pipelines concurrent commands, and neither reconnects nor expires.
type conn struct{ dedicated driver.DedicatedClient }

// build does not mark the keys, which the client would check to be in one hash slot for the life of the connection.
func (c conn) build(cmd redisconn.Command) driver.Completed {
	return c.dedicated.B().Arbitrary(cmd.Args...).Build()
}

func (c conn) Do(ctx context.Context, cmd redisconn.Command) redisconn.Reply {
	return replyOf(cmd, c.dedicated.Do(cancelable{ctx}, c.build(cmd)))
}

func (c conn) DoAll(ctx context.Context, cmds []redisconn.Command) []redisconn.Reply {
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

func (c conn) Close() error {
	c.dedicated.Close()
	return nil
}

// cancelable hides the deadline of a context. Given one, the client would ignore a cancellation before it, and close
// the connection when it passes.
type cancelable struct{ context.Context }

func (cancelable) Deadline() (time.Time, bool) { return time.Time{}, false }

// pubSub is a [redisconn.PubSub].
type pubSub struct {
	dedicated driver.DedicatedClient
	messages  chan redisconn.Message
	failed    <-chan error
	closed    chan struct{}
	closeOnce sync.Once
}

func (a adapter) PubSub(_ context.Context, addr string) (redisconn.PubSub, error) {
	dedicated, err := a.dedicate(addr)
	if err != nil {
		return nil, err
	}
	const buffered = 64 // Send waits for its confirmation, which must fit while nobody receives yet
	p := &pubSub{dedicated: dedicated, messages: make(chan redisconn.Message, buffered), closed: make(chan struct{})}
	p.failed = dedicated.SetPubSubHooks(driver.PubSubHooks{
		OnMessage: func(m driver.PubSubMessage) {
			p.deliver(redisconn.Message{Kind: "message", Channel: m.Channel, Payload: m.Message})
		},
		OnSubscription: func(s driver.PubSubSubscription) { p.deliver(redisconn.Message{Kind: s.Kind, Channel: s.Channel}) },
	})
	return p, nil
}

func (p *pubSub) deliver(m redisconn.Message) {
	select {
	case p.messages <- m:
	case <-p.closed:
	}
}

func (p *pubSub) Send(ctx context.Context, command, channel string) error {
	var built driver.Completed
	switch b := p.dedicated.B(); command {
	case "subscribe":
		built = b.Subscribe().Channel(channel).Build()
	case "unsubscribe":
		built = b.Unsubscribe().Channel(channel).Build()
	case "ssubscribe":
		built = b.Ssubscribe().Channel(channel).Build()
	default:
		built = b.Sunsubscribe().Channel(channel).Build()
	}
	return translate(p.dedicated.Do(ctx, built).Error())
}

func (p *pubSub) Receive(ctx context.Context) (redisconn.Message, error) {
	select {
	case m := <-p.messages:
		return m, nil
	case err := <-p.failed:
		return redisconn.Message{}, errors.Join(net.ErrClosed, translate(err))
	case <-p.closed:
		return redisconn.Message{}, net.ErrClosed
	case <-ctx.Done():
		return redisconn.Message{}, ctx.Err()
	}
}

func (p *pubSub) Close() error {
	p.closeOnce.Do(func() {
		close(p.closed)
		p.dedicated.Close()
	})
	return nil
}
