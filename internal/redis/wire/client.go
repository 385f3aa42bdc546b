package wire

import (
	"context"
	"time"

	"github.com/holdfast-go/holdfast/internal/redis/keyspace"
)

// Traits are what the protocols must know of a client.
type Traits struct {
	Kind  Kind
	Inner Kind // of the client that a Wrapper embeds; else the same as Kind

	MayHaveSentinels bool // its primary can be replaced while it goes on replying
	NoPubSub         bool // it cannot subscribe

	NoConns        bool // nothing is known of its connections
	HearsSentinels bool // it moves to a new primary only when a Sentinel announces that, which may take seconds

	// KeepsConns says that closing a connection, or unsubscribing, may disturb the program's other users of the client.
	KeepsConns bool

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

// Lane is the purpose of a command, which decides what connection it gets.
type Lane uint8

// The lanes.
const (
	Ordinary Lane = iota
	Renewals      // they wait behind no other commands, and may use a connection that is due for replacement
	Reading       // for inspection: no Guard sees it, and it delays no lock
)

// Server is one primary, as the lane [Reading] reaches it. Its values are comparable.
type Server interface {
	Sender
	Subscriber

	// WithNewConn calls fn with a connection that is closed afterwards, and that passes no hooks. If the client cannot make
	// one, or should not close one, fn gets its pool.
	WithNewConn(ctx context.Context, fn func(conn Sender, isNew bool) error) error

	// Addr returns its address for people, or "" if the client does not tell.
	Addr() string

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
	Kind    string // "message", "smessage", the command that is confirmed, or [ServerFull]
	Channel string
	Payload string
}

// ServerFull is the Kind of a [Message] that reports a subscription which the server has refused for lack of memory. Its
// Payload is the server's text, which does not name the channel. The connection and its earlier subscriptions keep working.
const ServerFull = "server full"
