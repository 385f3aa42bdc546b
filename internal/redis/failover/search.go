package failover

import (
	"time"

	"github.com/holdfast-go/holdfast/internal/redis/wire"
	"github.com/holdfast-go/holdfast/store/clock"
)

// This file decides what a large fleet means for the search for a successor. It does no I/O and reads no clock.
//
// In a large fleet, a Locker waits between its dials, see package route. That must not give a lock two holders:
//   - A lock is at risk if a promoted replica may lack it. The holder of such a lock dials at least once in maxGap, even if
//     the server is busy. While the server is silent, package route lets every holder dial that often, at first.
//   - If that may not be enough to reach a successor within its grace period, the search has a deadline. The Locker takes no
//     locks shortly before it, and gives up those at risk when it has come.
//   - A fleet that is too large cannot keep up that pace for long, or its server would stay down. After maxSilence its
//     holders slow down, and give up all their locks: the address may come to lead to an empty server.

// gracePerLocker is how much of the grace period each Locker needs to reach a new primary: half of it may pass before they
// dial, and each dial takes the server [wire.HandshakeCost].
const gracePerLocker = 2 * wire.HandshakeCost

// maxGap is the longest time between two dials of a holder whose locks are at risk.
func (t timing) maxGap() time.Duration { return t.grace / 2 }

// maxSilence is for how long the holders of a fleet that is too large dial a silent server once in maxGap.
func (t timing) maxSilence() time.Duration { return wire.HolderBackoff * t.maxGap() }

// isTooLarge reports whether a fleet may be unable to reach a new primary within the grace period.
func (t timing) isTooLarge(f wire.Fleet) bool {
	return f.IsLarge() && f.Size > int(t.grace/gracePerLocker)
}

// searchState is what the dials of a guard's checks have shown. Each field says when its event last happened, or is 0.
type searchState struct {
	turnAt         clock.Instant // A check was allowed to dial.
	previousTurnAt clock.Instant // The one before it was.
	delayedAt      clock.Instant // A check was not allowed to dial, and none had dialed since [search.noSuccessorAt].
	searchingSince clock.Instant // The first check since that moment has wanted to dial.
	noPrimaryAt    clock.Instant // A dial has begun that was refused, or has led to a server that takes no locks.
}

// search is all that decides whether a Locker may reach a successor too late.
type search struct {
	watchState
	timing
	fleet     wire.Fleet
	trustedAt clock.Instant // See [guard.trust].
	now       clock.Instant
}

// noSuccessorAt returns the latest moment at which no successor can have begun its grace period.
func (s *search) noSuccessorAt() clock.Instant { return max(s.trustedAt, s.noPrimaryAt) }

// mayHaveRestarted reports whether the server was down, so that it may return without the locks that its replicas have.
func (s *search) mayHaveRestarted() bool { return s.noPrimaryAt > s.trustedAt }

// isSearching reports whether a check has wanted to dial, and no dial has shown since that there is no successor.
func (s *search) isSearching() bool { return s.searchingSince > s.noSuccessorAt() }

// waitsForTurn reports whether a check has wanted to dial, and none has been allowed to since.
func (s *search) waitsForTurn() bool { return s.delayedAt > max(s.noSuccessorAt(), s.turnAt) }

// dialIsOverdue reports whether the holder of a lock at risk must dial now. maxGap is rounded to the nearest firing of the timer.
func (s *search) dialIsOverdue() bool {
	return s.now.Sub(max(s.turnAt, s.trustedAt)) >= s.maxGap()-s.timerEvery()/2
}

// isExhausted reports whether the holders of a fleet that is too large have dialed a silent server for as long as they may.
func (s *search) isExhausted() bool {
	// A process that was paused has yet to find out whether the server is silent.
	hasTried := s.isSearching() && s.now.Sub(s.searchingSince) >= s.maxGap()
	silentFor := s.now.Sub(max(s.confirmedAt, s.noSuccessorAt()))
	return hasTried && silentFor >= s.maxSilence() && s.isTooLarge(s.fleet)
}

// deadline returns when the locks at risk must be given up, unless a check succeeds before. It reports false if the size
// of the fleet does not hinder the search.
func (s *search) deadline() (clock.Instant, bool) {
	delayed := s.delayedAt > s.noSuccessorAt()

	// A dial that hangs may be at a vanished machine, or in the queue of a successor that the whole fleet is dialing.
	successorMayBeOverrun := s.isSearching() && s.isTooLarge(s.fleet) && s.mayHaveSuccessor()

	// The wait has used up time that the dial and the restoration would have had.
	promotionMayBeMissed := delayed && s.fleet.IsLarge() && s.replicaMayBePromoted()

	return s.noSuccessorAt().Add(s.grace - s.grace/20), successorMayBeOverrun || promotionMayBeMissed
}

// replicaMayBePromoted reports whether a replica has left so lately that its grace period as the new primary may be yet to end.
func (s *search) replicaMayBePromoted() bool {
	leftBeforeWeCame := s.lacksReplica && s.now < s.suspectUntil
	return leftBeforeWeCame || s.replicaLeftWithin(demotionTime+s.grace, s.now)
}

// mayHaveSuccessor reports whether the primary may have restarted, or a replica may have taken its place.
func (s *search) mayHaveSuccessor() bool {
	if s.mayHaveRestarted() || s.lacksReplica || s.replicaMayBePromoted() {
		return true
	}
	// Silence is the weakest sign. It must not cost a few Lockers their locks because other applications have large pools.
	silent := s.now.Sub(s.confirmedAt) >= s.checkEvery()
	return silent && s.replicas > 0 && s.fleet.Measured
}

// isTooLateForGrants reports whether a lock that is granted now would leave its holder too little time to dial.
func (s *search) isTooLateForGrants() bool {
	deadline, hasDeadline := s.deadline()
	return (hasDeadline || s.waitsForTurn()) && deadline.Sub(s.now) <= s.checkEvery()
}
