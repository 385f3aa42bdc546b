package failover

import (
	"time"

	"github.com/holdfast-go/holdfast/internal/redis/wire"
	"github.com/holdfast-go/holdfast/store/clock"
)

// This file estimates how many Lockers use a server, and decides what follows for a holder. It does no I/O and reads no clock.
//
// In a large fleet, a Locker waits between its dials, see package route. That must not give a lock two holders:
//   - A lock is at risk if a successor of the primary may lack it. The holder of such a lock dials at least once in maxGap,
//     whatever the state of the server.
//   - If that may not be enough to reach a successor within its grace period, the search has a deadline. The Locker takes no
//     locks shortly before it, and gives up those at risk when it has come.

// gracePerLocker is how much of the grace period each Locker needs to reach a new primary: half of it may pass before they
// dial, and a handshake takes up to 2.5 ms.
const gracePerLocker = 5 * time.Millisecond

// maxSpread limits [wire.Fleet.Spread].
const maxSpread = 10 * time.Second

// maxGap is the longest time between two dials of a holder whose locks are at risk.
func (t timing) maxGap() time.Duration { return t.grace / 2 }

// redialEvery is how often a Locker dials a healthy server.
func (t timing) redialEvery() time.Duration { return redialChecks * t.checkEvery() }

// isTooLarge reports whether a fleet may be unable to reach a new primary within the grace period.
func (t timing) isTooLarge(f wire.Fleet) bool {
	return f.IsLarge() && f.Size > int(t.grace/gracePerLocker)
}

// headcount is what a primary has said of its clients.
type headcount struct {
	wire.ClientCounts
	at clock.Instant
}

// estimate is the size of the fleet, and what it rests on.
type estimate struct {
	size   int // It is 0 if the server does not tell.
	basis  basis
	latest headcount // It is from the present primary.
}

// basis says how good an estimate is.
type basis uint8

const (
	noCount    basis = iota
	oneCount         // The size is only an upper limit.
	shortCount       // It is extrapolated from two counts that were close together.
	fullCount
)

// fleet returns the estimate as a Router needs it.
func (e *estimate) fleet(t timing, c client) wire.Fleet {
	// A check dials a moment after its timer has fired, which must not make the next one miss its turn.
	f := wire.Fleet{Size: e.size, MaxGap: t.maxGap() - t.timerEvery()/5}
	// If such a fleet opens its subscriptions at once, the checks get no reply for so long that locks are given up.
	if c.redials && e.basis != oneCount && t.isTooLarge(f) {
		f.Spread = time.Duration(min(e.size, int(maxSpread/gracePerLocker))) * gracePerLocker
	}
	return f
}

// restart takes in the first count of a primary. That is too low if the fleet is still on its way there, so inherited is the size
// on another server of the same client, or 0.
func (e *estimate) restart(first headcount, inherited int) {
	if e.basis == noCount {
		e.size, e.basis = max(first.MaxFleet(), inherited), oneCount
	}
	e.latest = first
}

// isDue reports whether it is time for another count.
func (e *estimate) isDue(t timing, c client, now clock.Instant) bool {
	age := now.Sub(e.latest.at)
	switch {
	case e.size == 0:
		return false
	case e.basis == oneCount && c.redials && wire.Fleet{Size: e.size}.IsLarge():
		// The limit is far too high on a server that other applications share, so replace it soon.
		return age >= t.checkEvery()/2
	}
	return age >= t.redialEvery()
}

// update takes in another count of the same primary. troubledAt is when the Locker last had a reason to dial more than usual.
func (e *estimate) update(t timing, c client, count headcount, troubledAt clock.Instant) {
	previous := e.latest
	e.latest = count
	// In trouble, Lockers dial more often, and many have no connection.
	distorted := troubledAt > previous.at
	if count.MaxFleet() == 0 || (distorted && e.basis == fullCount) {
		return
	}
	e.size, e.basis = count.MaxFleet(), fullCount
	elapsed, accepted := count.at.Sub(previous.at), count.Accepted-previous.Accepted
	if !c.redials || previous.Accepted == 0 || accepted < 0 || elapsed <= 0 {
		return
	}
	// Each Locker has one of the open connections, and opens a new one in each redialEvery. The first tells it from a
	// neighbor with many short connections, and the second from one with a large pool.
	dialers := float64(accepted) * t.redialEvery().Seconds() / elapsed.Seconds()
	e.size = int(max(min(float64(e.size), dialers), 1))
	if distorted || elapsed < t.redialEvery() {
		e.basis = shortCount
	}
}

// searchState is what the dials of a guard's checks have shown. Each field says when its event last happened, or is 0.
type searchState struct {
	dialedAt       clock.Instant // A check has begun to dial.
	dialedBeforeAt clock.Instant // The one before it has.
	delayedAt      clock.Instant // A check was not allowed to dial, although no dial was in flight.
	noPrimaryAt    clock.Instant // A dial has begun that was refused, or has led to a server that takes no locks.
	troubledAt     clock.Instant // A check has wanted to dial for another reason than the time.
}

// search is all that decides whether a Locker may reach a successor too late.
type search struct {
	watchState
	timing
	fleet     wire.Fleet
	trustedAt clock.Instant // See [guard.trust].
	now       clock.Instant
}

// clearAt returns the latest moment at which no successor can have begun its grace period.
func (s *search) clearAt() clock.Instant { return max(s.trustedAt, s.noPrimaryAt) }

// mayHaveRestarted reports whether the server was down, so that it may return without the locks that its replicas have.
func (s *search) mayHaveRestarted() bool { return s.noPrimaryAt > s.trustedAt }

// waitsForTurn reports whether a check has wanted to dial, and none has been allowed to since.
func (s *search) waitsForTurn() bool { return s.delayedAt > max(s.clearAt(), s.dialedAt) }

// dialIsOverdue reports whether the holder of a lock at risk must dial now. maxGap is rounded to the nearest firing of the timer.
func (s *search) dialIsOverdue() bool {
	return s.now.Sub(max(s.dialedAt, s.trustedAt)) >= s.maxGap()-s.timerEvery()/2
}

// deadline returns when the locks at risk must be given up, unless a check succeeds before. It reports false if the size
// of the fleet does not hinder the search.
func (s *search) deadline() (clock.Instant, bool) {
	delayed := s.delayedAt > s.clearAt()
	searching := delayed || s.dialedAt > s.clearAt()

	// A dial that hangs may be at a vanished machine, or in the queue of a successor that the whole fleet is dialing.
	successorMayBeOverrun := searching && s.isTooLarge(s.fleet) && s.mayHaveSuccessor()

	// The wait has used up time that the dial and the restoration would have had.
	promotionMayBeMissed := delayed && s.fleet.IsLarge() && s.replicaLeftLately()

	return s.clearAt().Add(s.grace - s.grace/20), successorMayBeOverrun || promotionMayBeMissed
}

// replicaLeftLately reports whether a replica has left, whose grace period as the new primary may be yet to end.
func (s *search) replicaLeftLately() bool { return s.replicaLeftWithin(demotionTime+s.grace, s.now) }

// mayHaveSuccessor reports whether the primary may have restarted, or a replica may have taken its place.
func (s *search) mayHaveSuccessor() bool {
	if s.mayHaveRestarted() || s.lacksReplica || s.replicaLeftLately() {
		return true
	}
	repliesToChecks := s.now.Sub(s.confirmedAt) < s.checkEvery()
	return s.replicas > 0 && !repliesToChecks
}
