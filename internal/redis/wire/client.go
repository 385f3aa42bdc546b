package wire

import (
	"context"
	"time"

	"github.com/holdfast-go/holdfast/internal/redis/keyspace"
	"github.com/holdfast-go/holdfast/store/group"
)

// Source is a user's client, which several Lockers may share.
type Source interface {
	// Open returns the Client of one Locker. It does no network I/O. Goroutines are counted in g, and those that no
	// caller waits for end with ctx. newGuard makes the Guard of each primary.
	Open(ctx context.Context, g *group.Group, newGuard func(Link) Guard) Client

	// Identity returns a comparable value that is the same for all Sources of one client, or nil if there is none.
	Identity() any
}

// Client is the way of one Locker to its Redis. It is safe for concurrent use.
type Client interface {
	Traits() Traits

	// Sender returns what sends each command to the primary of its key.
	Sender(Lane) Sender

	// ServerOf returns the primary of key.
	ServerOf(ctx context.Context, key string) (Server, error)

	// Subscriber returns where a channel is subscribed to. It may be another for each hash tag.
	Subscriber(ctx context.Context, channel string) (Subscriber, error)

	// Primaries returns all servers that may hold keys.
	Primaries(ctx context.Context) ([]Server, error)

	// EachPrimary calls fn concurrently for all servers that keys are routed to, without waiting for any that hangs first.
	EachPrimary(ctx context.Context, fn func(Server)) error

	// LinkFor returns the Link to the primary of key.
	LinkFor(ctx context.Context, key string) (Link, error)

	// Pin calls fn with one connection, which is not replaced if it breaks. If there is none, it may call fn again.
	Pin(ctx context.Context, lane Lane, fn func(Pinned) error) error

	// Reload makes the client of a Cluster fetch the layout, in the background.
	Reload()

	// Keep says whether a connection to each primary is to stay, however long it is idle.
	Keep(needed bool)

	// Explain returns an error of this client with the advice that it has for it, and without credentials in its text.
	Explain(err error) error

	// LoggedIn reports whether the client has a connection on which the server has accepted its credentials.
	LoggedIn() bool

	// Close closes the Locker's own connections, and returns within limit. The Client still works afterwards.
	Close(limit time.Duration)
}

// Traits are what the protocols must know of a client.
type Traits struct {
	Kind  Kind
	Inner Kind // of the client that a Wrapper embeds; else the same as Kind

	MayHaveSentinels bool // its primary can be replaced while it goes on replying
	SharesWrites     bool // concurrent commands share a connection, so that many may be in flight
	NoPubSub         bool // it cannot subscribe

	// CannotPin, unless empty, is why Pin must not be called. It completes a sentence that begins with "WithReplicas".
	CannotPin string
}

// Kind says how a client finds the server of a key.
type Kind uint8

// The kinds of clients.
const (
	Wrapper  Kind = iota // a type of the user's: nothing is known, so nothing is assumed
	Single               // one address
	Sentinel             // one primary, which Sentinels name
	Cluster
	Ring
)

// Sharded reports whether two keys may live on different servers.
func (k Kind) Sharded() bool { return k != Single && k != Sentinel }

// Slot returns what keys must have in common to be named by one script.
func (k Kind) Slot(key string) string {
	switch {
	case !k.Sharded():
		return ""
	case k == Cluster:
		return keyspace.Tag(key)
	}
	return key
}

// Lane is the purpose of a command, by which a client may choose its connection and its priority.
type Lane uint8

// The lanes.
const (
	Ordinary Lane = iota
	Joining       // another command is about to follow, with which it may share a write
	Urgent        // it goes before ordinary ones
	Renewals      // it should wait for no other command

	// Reading is for inspection. No Guard sees it, it delays no lock, and it may ignore its context.
	Reading
)

// Server is one primary, as the lane [Reading] reaches it. Its values are comparable.
type Server interface {
	Sender

	// DB returns the number of the database, or -1 if that is not known.
	DB() int
}

// Pinned is one connection to the primary of the first command's key. It is not safe for concurrent use.
type Pinned interface {
	Sender

	// Wait sends WAIT, and returns how many replicas have acknowledged the writes of this connection.
	Wait(ctx context.Context, replicas int, timeout time.Duration) (int64, error)
}

// Subscriber is a server on which channels can be subscribed to. Its values are comparable.
type Subscriber interface {
	PubSub(ctx context.Context) (PubSub, error)
}

// PubSub is a connection for subscriptions. One goroutine sends while another receives.
type PubSub interface {
	// Send sends "subscribe", "unsubscribe", "ssubscribe" or "sunsubscribe". The confirmation comes by Receive.
	Send(ctx context.Context, command, channel string) error

	// Receive returns the next message, or an error after Close.
	Receive(ctx context.Context) (Message, error)

	Close() error
}

// Message is what a [PubSub] has received.
type Message struct {
	Kind    string // "message", "smessage", or the command that is confirmed
	Channel string
	Payload string
}
