package rueidis

import (
	"context"
	"errors"
	"net"
	"sync"

	driver "github.com/redis/rueidis"

	"github.com/holdfast-go/holdfast/store/redisconn"
)

// pubSub is a [redisconn.PubSub].
type pubSub struct {
	dedicated driver.DedicatedClient
	messages  chan redisconn.Message
	failed    <-chan error
	closed    chan struct{}
	closeOnce sync.Once
}

func (a adapter) PubSub(_ context.Context, addr string) (redisconn.PubSub, error) {
	a, err := a.at(addr)
	if err != nil {
		return nil, err
	}
	dedicated, _ := a.client.Dedicate() // its Close gives it back
	const buffered = 64                 // Send waits for its confirmation, which must fit while nobody receives yet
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

// Send does not unsubscribe, which the Locker does not ask of a client with KeepConns. The client would send a PING after
// it, and panic if a server that cannot save refuses that.
func (p *pubSub) Send(ctx context.Context, command, channel string) error {
	var built driver.Completed
	switch b := p.dedicated.B(); command {
	case "subscribe":
		built = b.Subscribe().Channel(channel).Build()
	case "ssubscribe":
		built = b.Ssubscribe().Channel(channel).Build()
	default:
		return errors.ErrUnsupported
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
