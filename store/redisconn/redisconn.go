// Package redisconn makes a Locker on one Redis through any client library, or through a service's own wrapper.
// The modules store/rueidis, store/valkey and store/redigo are built on it.
//
// An adapter implements [Client], whose one method sends a command. That is enough for correct locks. Further
// interfaces add to it:
//
//   - [Subscriber]: waiters are notified at once, where otherwise they poll
//   - [Connector]: WithReplicas works, and noticing a failover costs no command
//   - [Cluster]: listing locks and the grace period work on a Redis Cluster
//
// Keys, scripts and channels are the same with every client, so processes with different ones share their locks.
// holdfasttest.TestClient checks an adapter.
package redisconn

import (
	"context"
	"fmt"
	"reflect"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/internal/redis/redisstore"
	"github.com/holdfast-go/holdfast/internal/redis/wire"
	"github.com/holdfast-go/holdfast/internal/refusal"
	"github.com/holdfast-go/holdfast/store/group"
)

// New returns a Locker that reaches Redis through client. It sends nothing; the first acquisition does. The client stays
// the caller's, and must outlive the Locker. The options are those of [holdfast.New].
//
// The Locker supports all that one of holdfast.New does, except for Diagnose and for what needs an interface that client
// lacks. It refuses those by name.
func New(client Client, opts ...holdfast.Option) (*holdfast.Locker, error) {
	v := reflect.ValueOf(client)
	if !v.IsValid() || (v.Kind() == reflect.Pointer && v.IsNil()) {
		return nil, fmt.Errorf("%w: nil client", holdfast.ErrInvalid)
	}
	return holdfast.NewWithStore(&redisstore.Store{Source: source{client}}, opts...)
}

// Client sends commands to Redis. Its methods, and those of the optional interfaces, are called from many goroutines
// at once. The Locker keeps nothing of a Client that is no [Connector], so that may use another underlying client for
// each call.
type Client interface {
	// Do sends a command to the primary that has its keys, never to a replica. It should return when ctx is canceled,
	// but the Locker does not rely on that.
	Do(ctx context.Context, cmd Command) Reply
}

// Command is one Redis command. An adapter must not change its slices.
type Command struct {
	Args []string // the name in lower case, and all arguments
	Keys []string // the part of Args by which a Cluster picks the server; empty for a command such as INFO
	Once bool     // it should not be retried once it may have been sent
}

// Reply is the result of a [Command].
type Reply struct {
	// Value is nil, a string or []byte, an int64, a float64, or a []any, map[string]any or map[any]any of those.
	Value any

	// Err is a [ServerError] if Redis has replied with an error. A nil reply is no error. After any other error the
	// Locker assumes that the command may have run.
	Err error

	// SentOnce promises that the client has not retried the command. Without that promise a copy may arrive late, so
	// the Locker repeats each release a few times in the background.
	SentOnce bool
}

// ServerError is an error that Redis has replied, beginning with its code: "NOSCRIPT No matching script". The errors
// of go-redis, of any version, count as such without being converted.
type ServerError string

func (e ServerError) Error() string { return string(e) }

// RedisError marks the error as the server's, in the way of go-redis.
func (ServerError) RedisError() {}

// ErrClosed, in the chain of an adapter's error, says that its client has been closed for good. The Locker then
// stops retrying.
var ErrClosed = refusal.ErrClosed

// Subscriber is a [Client] that can subscribe to channels.
type Subscriber interface {
	// PubSub returns a new connection for subscriptions. addr is that of [Connector.Connect]. After any error on it the
	// Locker closes it, and asks for another.
	PubSub(ctx context.Context, addr string) (PubSub, error)
}

// PubSub is a connection for subscriptions. One goroutine sends and closes while another receives.
type PubSub interface {
	// Send sends "subscribe" or "unsubscribe" for one channel; on a [Cluster] also "ssubscribe" or "sunsubscribe".
	Send(ctx context.Context, command, channel string) error

	// Receive waits for the next message or confirmation. It returns an error when the connection fails or is closed.
	Receive(ctx context.Context) (Message, error)

	Close() error
}

// Message is what a [PubSub] has received.
type Message struct {
	Kind    string // "message" or "smessage", or the command that the server confirms; others are ignored
	Channel string
	Payload string
}

// Connector is a [Client] that gives the Locker connections of its own. The Locker then sends its commands on those,
// and asks each one once which server it leads to. With other clients it has to ask after every acquisition and renewal.
type Connector interface {
	// Connect returns a new connection to the current primary. addr is empty, except for a [Cluster].
	Connect(ctx context.Context, addr string) (Conn, error)
}

// Conn is one connection. It never reconnects, and never retries a command. Its methods are called concurrently, and
// must return when ctx is canceled or the connection is closed.
type Conn interface {
	// Do sends one command.
	Do(ctx context.Context, cmd Command) Reply

	// DoAll sends commands in one round trip, with no others in between, and returns a reply for each.
	DoAll(ctx context.Context, cmds []Command) []Reply

	Close() error
}

// Cluster is a [Connector] for a Redis Cluster. The Locker reads the layout with CLUSTER SLOTS, and follows redirects itself.
// If it needs a member that Nodes lacks, it sends a command by [Client.Do], so that the client learns of that member.
type Cluster interface {
	Connector

	// Nodes returns the addresses of the members that the client knows, as host:port. It must not do network I/O.
	Nodes() []string
}

// source is a [wire.Source].
type source struct{ client Client }

func (s source) Open(ctx context.Context, g *group.Group, newGuard func(wire.Link) wire.Guard) wire.Client {
	if connector, ok := s.client.(Connector); ok {
		return newRouter(ctx, s.client, connector, g, newGuard)
	}
	return newPlain(s.client, g, newGuard)
}

func (s source) Identity() any {
	if !reflect.ValueOf(s.client).Comparable() {
		return nil
	}
	return s.client
}
