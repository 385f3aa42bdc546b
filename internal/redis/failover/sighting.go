package failover

import (
	"time"

	"github.com/holdfast-go/holdfast/internal/redis/route"
	"github.com/holdfast-go/holdfast/internal/redis/wire"
	"github.com/holdfast-go/holdfast/store/clock"
)

// This file has the decisions of [guard.identify]. It does no I/O and reads no clock.

const (
	// hiddenOutage is how long the first command through a wrapper must take to count as an outage: its retries do not show.
	hiddenOutage = 500 * time.Millisecond

	// lateAddress is how long a server may have run before its address leads to it, as behind a readiness probe.
	lateAddress = time.Minute
)

// connState is what a [wire.Conn] says of itself at one moment.
type connState struct {
	dialed     clock.Instant
	identified bool // The guard has accepted a primary on this very connection.
	pool       bool // It stands for the client's pool, whose connections may be of any age.
}

func describeConn(conn wire.Conn) connState {
	return connState{dialed: conn.Dialed(), identified: conn.WasIdentified(), pool: conn.IsPool()}
}

func (c connState) isNew() bool { return !c.identified && !c.pool }

// lockerPast is what a Locker has been through when it finds a primary, with the settings that are needed to judge that.
type lockerPast struct {
	timing
	client    client
	activeFor time.Duration // It counts from the first request for a lock, and means nothing before that.
	sawOutage bool          // The Locker has failed to reach a server.

	// firstReplyTook is the time from the first request for a lock until any server replied. It is 0 before that.
	firstReplyTook time.Duration
}

// sawRestartOf reports whether p may have restarted while the Locker was trying to reach it.
func (l lockerPast) sawRestartOf(p *primary) bool {
	// The uptime is exact only to a second.
	if p.uptime > max(l.grace, lateAddress)+time.Second {
		return false
	}
	return l.sawOutage || l.waitedInSilence(p)
}

// waitedInSilence reports whether the client may have hidden an outage of p by retrying or waiting.
func (l lockerPast) waitedInSilence(p *primary) bool {
	if !l.client.wrapped {
		return l.firstReplyTook >= route.SilentOutage
	}
	// A wrapper with several servers may reach p long after its first reply. Then all that shows is that p has started since.
	startedSince := l.activeFor >= max(hiddenOutage, p.uptime)
	return l.firstReplyTook >= hiddenOutage || startedSince
}

// sighting compares the server behind one connection with the primary that the guard knows.
type sighting struct {
	// These are from before the first command.
	active            bool // The Locker has asked for a lock.
	connWasIdentified bool

	known *primary // It is nil if the guard knows none.
	found *primary // It is nil until the server has been asked for more than its replication ID.
}

func (s *sighting) hasKnownID(r replication) bool { return s.known != nil && r.id == s.known.id }

// isSettled reports whether a primary is known, and the Locker owes it no record. A Locker that has only read so far
// must write one before its first lock.
func (s *sighting) isSettled() bool {
	if s.known == nil {
		return false
	}
	return s.known.recorded || !s.active
}

// isChange reports whether the connection leads to another primary than the known one.
func (s *sighting) isChange() bool { return s.known != nil && !s.found.sameAs(s.known) }

// connOutlastedChange reports, after a change, whether the same connection has led to both primaries. It is not enough
// that conn is identified by now: a concurrent check may have done that, and found the new primary too.
func (s *sighting) connOutlastedChange(conn connState) bool {
	return s.connWasIdentified && conn.identified
}

// request returns what to tell the record of the found primary. previous is the primary that it has replaced, or nil if
// the Locker knew none.
func (s *sighting) request(previous *primary, past lockerPast) recordRequest {
	r := recordRequest{grace: past.grace}
	switch {
	case previous != nil:
		r.create, r.replaced = true, true
		// Under any other key, a resharding may have taken away the record of a grace. Then no lock is put back.
		if previous.recordKey == s.found.recordKey || previous.recordKey == s.found.formerRecordKey {
			r.previous = previous.record
		}
	case s.active:
		r.create = true
		r.replaced = s.found.formerRecordKey != "" || past.sawRestartOf(s.found)
	default:
		// A Locker that only reads writes no first record. After a restart without data, that would cancel the grace.
	}
	return r
}
