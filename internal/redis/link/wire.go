package link

import (
	"context"
	"fmt"
	"reflect"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/holdfast-go/holdfast/internal/redis/clients"
	"github.com/holdfast-go/holdfast/internal/redis/wire"
	"github.com/holdfast-go/holdfast/store/group"
)

// This file makes a client of go-redis a [wire.Client].

// Source is a client of go-redis as a [wire.Source].
type Source struct{ Client clients.Client }

// Open implements [wire.Source].
func (s Source) Open(ctx context.Context, g *group.Group, newGuard func(wire.Link) wire.Guard) wire.Client {
	return &wireClient{Router: NewRouter(ctx, s.Client, g, newGuard), whole: wholeClient{s.Client.UniversalClient}}
}

// Identity implements [wire.Source].
func (s Source) Identity() any {
	if reflect.TypeOf(s.Client.UniversalClient).Kind() != reflect.Pointer {
		return nil // only pointers are surely comparable, and surely the same thing
	}
	return s.Client.UniversalClient
}

// wireClient sends the commands of locks through its Router, and all others through the pool of the user's client.
type wireClient struct {
	*Router
	whole wholeClient
}

func (c *wireClient) Traits() wire.Traits {
	t := wire.Traits{Kind: c.client.Kind, Inner: clients.Of(c.client.Inner).Kind, SharesWrites: !c.client.Pooled()}
	t.MayHaveSentinels = c.client.Kind == wire.Sentinel
	if c.client.Pooled() {
		t.CannotPin = fmt.Sprintf("does not know how to use a client of type %T", c.client.UniversalClient)
	}
	return t
}

func (c *wireClient) Sender(lane wire.Lane) wire.Sender {
	return wireSender{[...]Processor{
		wire.Ordinary: c.Ordinary, wire.Joining: c.Joining, wire.Urgent: c.Urgent, wire.Renewals: c.Renewals,
		wire.Reading: pooled{client: c.client.UniversalClient, pipelined: true}, // that pool works while the other is used up
	}[lane]}
}

func (c *wireClient) ServerOf(ctx context.Context, key string) (wire.Server, error) {
	client, err := c.client.Server(ctx, key)
	if err != nil {
		return nil, err
	}
	return server{client}, nil
}

func (c *wireClient) Subscriber(ctx context.Context, channel string) (wire.Subscriber, error) {
	if c.client.Kind != wire.Cluster && c.client.Kind != wire.Ring {
		return &c.whole, nil
	}
	client, err := c.client.Server(ctx, channel) // it has the tag of its keys
	if err != nil {
		return nil, err
	}
	return server{client}, nil
}

func (c *wireClient) Primaries(ctx context.Context) (all []wire.Server, err error) {
	primaries, err := c.client.Primaries(ctx)
	for _, p := range primaries {
		all = append(all, c.serverOf(p))
	}
	return all, err
}

func (c *wireClient) EachPrimary(ctx context.Context, fn func(wire.Server)) error {
	return c.client.EachPrimary(ctx, func(p redis.UniversalClient) { fn(c.serverOf(p)) })
}

func (c *wireClient) serverOf(primary redis.UniversalClient) wire.Server {
	if client, ok := primary.(*redis.Client); ok {
		return server{client}
	}
	return &c.whole
}

func (c *wireClient) LinkFor(ctx context.Context, key string) (wire.Link, error) {
	l, err := c.Router.LinkFor(ctx, key)
	if err != nil {
		return nil, err
	}
	return l, nil
}

func (c *wireClient) Pin(ctx context.Context, lane wire.Lane, fn func(wire.Pinned) error) error {
	return c.pin(ctx, lane == wire.Renewals, func(p *Pinned) error { return fn(wirePinned{p}) })
}

func (c *wireClient) Close(time.Duration) { c.Router.Close() }

func (c *wireClient) Reload() { c.client.Reload() }

func (c *wireClient) Explain(err error) error { return clients.Explain(err, c.client.Password()) }

func (c *wireClient) LoggedIn() bool { return c.client.PoolStats().IdleConns > 0 }

// wirePinned is a [wire.Pinned].
type wirePinned struct{ *Pinned }

func (p wirePinned) Send(ctx context.Context, cmd wire.Command) wire.Reply {
	return send(ctx, p.Process, cmd)
}

func (p wirePinned) SendAll(ctx context.Context, cmds []wire.Command) []wire.Reply {
	return wireSender{p.Pinned}.SendAll(ctx, cmds)
}

// pooled sends commands through the methods of a client.
type pooled struct {
	client    redis.UniversalClient
	pipelined bool // also a single command goes as a pipeline
}

func (p pooled) Process(ctx context.Context, cmd redis.Cmder) error {
	return clients.Send(ctx, p.client, p.pipelined, cmd)
}

func (p pooled) ProcessAll(ctx context.Context, cmds []redis.Cmder) error {
	return clients.Send(ctx, p.client, true, cmds...)
}

// server is the client of one server, as a [wire.Server] and a [wire.Subscriber].
type server struct{ client *redis.Client }

// SubscriberOf returns the client of one server as a [wire.Subscriber].
func SubscriberOf(client *redis.Client) wire.Subscriber { return server{client} }

func (s server) Send(ctx context.Context, cmd wire.Command) wire.Reply {
	return send(ctx, s.client.Process, cmd)
}

func (s server) SendAll(ctx context.Context, cmds []wire.Command) []wire.Reply {
	return wireSender{pooled{client: s.client}}.SendAll(ctx, cmds)
}

func (s server) DB() int { return s.client.Options().DB }

func (s server) PubSub(ctx context.Context) (wire.PubSub, error) {
	return pubSub{s.client.Subscribe(ctx)}, nil // sends nothing yet
}

// wholeClient is [server] for a client that picks the server itself. Its pointer is comparable, which a wrapper need not be.
type wholeClient struct{ client redis.UniversalClient }

func (w *wholeClient) Send(ctx context.Context, cmd wire.Command) wire.Reply {
	return send(ctx, w.client.Process, cmd)
}

func (w *wholeClient) SendAll(ctx context.Context, cmds []wire.Command) []wire.Reply {
	return wireSender{pooled{client: w.client}}.SendAll(ctx, cmds)
}

func (w *wholeClient) DB() int { return -1 }

func (w *wholeClient) PubSub(ctx context.Context) (wire.PubSub, error) {
	return pubSub{w.client.Subscribe(ctx)}, nil // sends nothing yet
}

// pubSub is a [wire.PubSub].
type pubSub struct{ conn *redis.PubSub }

func (p pubSub) Send(ctx context.Context, command, channel string) error {
	switch command {
	case "subscribe":
		return p.conn.Subscribe(ctx, channel)
	case "unsubscribe":
		return p.conn.Unsubscribe(ctx, channel)
	case "ssubscribe":
		return p.conn.SSubscribe(ctx, channel)
	}
	return p.conn.SUnsubscribe(ctx, channel)
}

func (p pubSub) Receive(ctx context.Context) (wire.Message, error) {
	received, err := p.conn.Receive(ctx)
	switch m := received.(type) {
	case *redis.Message:
		return wire.Message{Kind: "message", Channel: m.Channel, Payload: m.Payload}, nil
	case *redis.Subscription:
		return wire.Message{Kind: m.Kind, Channel: m.Channel}, nil
	}
	return wire.Message{}, err
}

func (p pubSub) Close() error { return p.conn.Close() }
