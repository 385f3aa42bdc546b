package wire

import (
	"errors"
	"strconv"
	"time"
)

const (
	// HandshakeCost is how long a new connection is assumed to block a server.
	HandshakeCost = 2500 * time.Microsecond

	// HolderBackoff says how fast the holders of a large fleet slow down while their server is silent: the time between
	// their dials is the time of the silence, divided by this.
	HolderBackoff = 10

	// A server can serve fewer than largeFleet Lockers even if all of them dial as often as they like.
	largeFleet = 50
)

// Fleet is what a Locker knows of the Lockers that share its server. They dial for the same reasons at the same time, so
// in a large fleet each has to wait between its dials.
type Fleet struct {
	Size  int // It is how many Lockers have counted themselves, or 0 if the server is not identified.
	Conns int // It is how many connections the server has, or 0 if that is not known.

	// MaxGap limits the wait between two dials while the server keeps up with the fleet.
	MaxGap time.Duration

	// TooLarge says that the server cannot serve one dial of each Locker within MaxGap.
	TooLarge bool
}

// IsLarge reports whether so many Lockers have counted themselves that their dials have to wait.
func (f Fleet) IsLarge() bool { return f.Size >= largeFleet }

// IsSmall reports whether the server has too few connections for a large fleet, so that no dial has to wait.
func (f Fleet) IsSmall() bool { return !f.IsLarge() && f.Conns > 0 && f.Conns < largeFleet }

// InCrowd reports whether the fleet is not large, but the server may have many connections. Those may belong to other
// applications, or to Lockers that were not counted. That holds for the zero value too.
func (f Fleet) InCrowd() bool { return !f.IsLarge() && !f.IsSmall() }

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

// OpenConns returns how many connections a reply to INFO shows, or 0 if it does not tell.
func OpenConns(info string) int {
	open, _ := strconv.Atoi(InfoField(info, "connected_clients"))
	return max(open, 0)
}
