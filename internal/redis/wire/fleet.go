package wire

import (
	"errors"
	"math"
	"strconv"
	"time"
)

const (
	// HandshakeCost is how long a new connection is assumed to block a server.
	HandshakeCost = 2500 * time.Microsecond

	// HolderBackoff says how fast the holders of a large fleet slow down while their server is silent: the time between
	// their dials is the time of the silence, divided by this.
	HolderBackoff = 10

	// A server can serve fewer than smallFleet Lockers even if all of them dial as often as they like.
	smallFleet = 50
)

// Fleet is what a Locker knows of all the Lockers that use a server. They dial for the same reasons at the same time, so
// in a large fleet each has to wait between its dials.
type Fleet struct {
	Size     int  // It is an estimate, or 0 if there is none.
	Measured bool // If not, Size counts the connections of other applications too, and may be far too high.

	// MaxGap limits the wait between two dials while the server keeps up with the fleet.
	MaxGap time.Duration

	// TooLarge says that the size is measured, and that the server cannot serve one dial of each Locker within MaxGap.
	TooLarge bool

	// Spread is over how much time the Lockers scatter their dials for subscriptions, which they may all need at once.
	Spread time.Duration
}

// IsUnknown reports whether there is no estimate. Such a fleet is neither small nor large.
func (f Fleet) IsUnknown() bool { return f.Size == 0 }

// IsSmall reports whether the fleet is known to be so small that no dial has to wait.
func (f Fleet) IsSmall() bool { return f.Size > 0 && f.Size < smallFleet }

// IsLarge reports whether the fleet is known not to be small.
func (f Fleet) IsLarge() bool { return f.Size >= smallFleet }

// ErrDialDelayed is the error of a check that would make the client's pool dial out of turn.
var ErrDialDelayed = errors.New("many clients are connecting to Redis, so the check has to wait for a connection")

// Priority says what a dial waits for, unless the fleet is small.
type Priority uint8

// The priorities, from the highest to the lowest.
const (
	// Required is for a command that has no connection. Its dial waits only while earlier dials get no reply.
	Required Priority = iota

	// Preferred is for a connection that would help at once. Its dial also waits while the server is busy.
	Preferred

	// Optional is for a dial that only looks for a fault or a failover. It also keeps a distance from the previous one.
	Optional
)

// ClientCounts are the figures of a reply to INFO from which the size of a fleet is estimated. Each is 0 if it is missing.
type ClientCounts struct {
	Open     int   // The server has this many connections now.
	Accepted int64 // It has accepted this many since its start.
}

// ParseClientCounts reads a reply to INFO.
func ParseClientCounts(info string) ClientCounts {
	open, _ := strconv.Atoi(InfoField(info, "connected_clients"))
	accepted, _ := strconv.ParseInt(InfoField(info, "total_connections_received"), 10, 64)
	return ClientCounts{Open: max(open, 0), Accepted: max(accepted, 0)}
}

// MaxFleet returns how many Lockers the server can have at most, or 0 if it does not tell.
func (c ClientCounts) MaxFleet() int {
	if c.Open > 0 {
		return c.Open
	}
	return int(min(c.Accepted, math.MaxInt32))
}
