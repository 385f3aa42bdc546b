package failover

import (
	"time"

	"github.com/holdfast-go/holdfast/internal/redis/wire"
	"github.com/holdfast-go/holdfast/store/clock"
)

// This file estimates the fleet, which is all the Lockers that use a server. It does no I/O and reads no clock.
//
// Each Locker that is in use has an open connection, and opens a new one in each redialPeriod. So there are two upper bounds.
// The first tells a fleet from a neighbor with many short connections, and the second from one with a large pool.

// maxSpread limits [wire.Fleet.Spread].
const maxSpread = 10 * time.Second

// headcount is what a primary has said of its clients.
type headcount struct {
	wire.ClientCounts
	at clock.Instant
}

// estimate is the size of the fleet, and what it rests on.
type estimate struct {
	size     int       // It is 0 if the server does not tell.
	measured bool      // The size rests on both bounds, and not only on the open connections.
	latest   headcount // It is from the present primary.
}

// fleet returns the estimate as a Router needs it.
func (e *estimate) fleet(t timing) wire.Fleet {
	// A check dials a moment after its timer has fired, which must not make the next one miss its turn.
	f := wire.Fleet{Size: e.size, Measured: e.measured, MaxGap: t.maxGap() - t.timerEvery()/5}
	f.TooLarge = e.measured && t.isTooLarge(f)
	// If too many Lockers subscribe at once, the checks get no reply for so long that locks are given up.
	if f.TooLarge {
		f.Spread = time.Duration(min(e.size, int(maxSpread/gracePerLocker))) * gracePerLocker
	}
	return f
}

// reset takes in the first count of a primary. That is too low if the fleet is still on its way there, so an earlier estimate
// stays. inherited is the size on another server of the same client, or 0.
func (e *estimate) reset(t timing, c client, first headcount, uptime time.Duration, inherited int) {
	e.latest = first
	if e.size != 0 {
		return
	}
	e.size = max(first.MaxFleet(), inherited)
	// The average since the server's start is too low for a fleet that has grown, so it can only confirm a large one.
	average := t.dialers(first.MaxFleet(), first.Accepted, max(uptime, t.redialPeriod()))
	if c.dialsCanBeCounted && t.isTooLarge(wire.Fleet{Size: average}) {
		e.size, e.measured = average, true
	}
}

// dialers returns how many Lockers have made a server accept some connections within elapsed, but at most open.
func (t timing) dialers(open int, accepted int64, elapsed time.Duration) int {
	return int(min(float64(open), float64(accepted)*t.redialPeriod().Seconds()/elapsed.Seconds()))
}

// isDue reports whether it is time for another count.
func (e *estimate) isDue(t timing, now clock.Instant) bool {
	return e.size > 0 && now.Sub(e.latest.at) >= t.redialPeriod()
}

// update takes in another count of the same primary. troubledAt is when the Locker last had a reason to dial more than usual.
func (e *estimate) update(t timing, c client, count headcount, troubledAt clock.Instant) {
	previous := e.latest
	e.latest = count
	open, accepted, elapsed := count.MaxFleet(), count.Accepted-previous.Accepted, count.at.Sub(previous.at)
	hasBothCounts := previous.Accepted > 0 && accepted >= 0
	wasIdle := elapsed >= 2*t.redialPeriod()
	switch {
	case open == 0:
		// The server has stopped telling.
	case troubledAt > previous.at && !wasIdle:
		// In trouble, Lockers dial more often, and many have no connection.
		if !e.measured {
			e.size = max(e.size, open)
		}
	case !c.dialsCanBeCounted || !hasBothCounts:
		e.size, e.measured = open, false
	case wasIdle:
		// The others may have been idle too, and be resuming now. Each of those that are back has dialed since.
		if e.measured && e.fleet(t).IsSmall() {
			// The server's neighbors have gone on dialing meanwhile, at most at the rate that was measured.
			accepted -= int64(e.size) * int64(elapsed/t.redialPeriod())
		}
		resumed := int(min(int64(open), max(accepted, 0)))
		if resumed > e.size && !t.isTooLarge(e.fleet(t)) {
			e.size, e.measured = resumed, false
		}
	default:
		e.size, e.measured = max(t.dialers(open, accepted, elapsed), 1), true
	}
}
