package wire

import (
	"errors"
	"strconv"
	"time"
)

// smallFleet is how many Lockers a server can serve even if all of them dial as often as they like.
const smallFleet = 50

// Fleet is what a Locker knows of all the Lockers that use a server. They dial for the same reasons at the same time, so
// in a large fleet each has to wait between its dials.
type Fleet struct {
	Size int // It is an estimate, or 0 if there is none.

	// MaxGap limits the wait between two dials while the server keeps up with the fleet.
	MaxGap time.Duration

	// Spread is over how much time the Lockers scatter their dials for subscriptions, which they may all need at once.
	Spread time.Duration
}

// IsSmall reports whether the fleet is known to be so small that no dial has to wait.
func (f Fleet) IsSmall() bool { return f.Size > 0 && f.Size < smallFleet }

// IsLarge reports whether the fleet is known not to be small.
func (f Fleet) IsLarge() bool { return f.Size >= smallFleet }

// ErrDialDelayed is the error of a check that would make the client's pool dial out of turn.
var ErrDialDelayed = errors.New("many clients are connecting to Redis, so the check has to wait for a connection")

// Priority says what a dial waits for, unless the fleet is small.
type Priority uint8

// The priorities. Each waits for all that the previous one waits for.
const (
	Needed   Priority = iota // A command has no connection. It waits only while earlier dials get no reply.
	Urgent                   // It also waits while the server is busy.
	Optional                 // It also keeps a distance from the previous dial.
)

// ClientCounts are the figures of a reply to INFO from which the size of a fleet is estimated. Each is 0 if it is missing.
type ClientCounts struct {
	Open     int // The server has this many connections now.
	Accepted int // It has accepted this many since its start.
}

// ParseClientCounts reads a reply to INFO.
func ParseClientCounts(info string) ClientCounts {
	field := func(name string) int {
		n, _ := strconv.Atoi(InfoField(info, name))
		return max(n, 0)
	}
	return ClientCounts{Open: field("connected_clients"), Accepted: field("total_connections_received")}
}

// MaxFleet returns how many Lockers the server can have at most, or 0 if it does not tell.
func (c ClientCounts) MaxFleet() int {
	if c.Open > 0 {
		return c.Open
	}
	return c.Accepted
}
