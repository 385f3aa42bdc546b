package redlock

// This file keeps the offset of tokens over our clock. All calls of a Locker begin with the same offset, so a single instance with
// a wrong clock must not move it to where the others refuse the tokens.

import (
	"errors"
	"time"

	"github.com/holdfast-go/holdfast/internal/quorum"
)

// learnOffset returns the offset that the instances in b ask for, or false if none has refused the token. Other calls follow,
// unless it is a leap without which a quorum could still be had.
//
// afterAhead says that an earlier token of the attempt was too far ahead of a clock. A leap forward would lead back there, and the
// counter that asks for it may be due to that very token, so other calls do not follow.
func (s *quorumStore) learnOffset(b *ballot, afterAhead bool) (offset int64, refused bool) {
	now := time.Now().UnixMicro()
	var refusals quorum.Refusals

	// This counts the instances that cannot vote for a token near the present offset.
	present := quorum.Count{Of: b.count.Of, Faults: b.count.Faults - b.passingFaults()}
	for _, a := range b.answers {
		isSilent := a.vote == quorum.Pending && !errors.Is(a.err, errNotAwaited)
		if isSilent {
			present.Faults++
		}
		e, ok := errors.AsType[*tokenError](a.err)
		if !ok {
			continue
		}
		if e.low {
			refusals.Low(e.seen)
		} else {
			refusals.Ahead(e.seen)
		}
		if s.isLeap(e.seen - now) {
			present.No++
		}
	}
	offset, refused = refusals.Lead(now)
	leadsBack := afterAhead && offset > s.tokenOffset.Load()
	mayLeap := present.Impossible() && !leadsBack
	if refused && (!s.isLeap(offset) || mayLeap) {
		s.tokenOffset.Store(offset)
	}
	return offset, refused
}

// refusesAsAhead reports whether an instance has refused a token as too far ahead of its clock.
func refusesAsAhead(a answer) bool {
	e, ok := errors.AsType[*tokenError](a.err)
	return ok && !e.low
}

// isLeap reports whether offset is so far from the present one that an instance may refuse the tokens of one of the two.
func (s *quorumStore) isLeap(offset int64) bool {
	step := offset - s.tokenOffset.Load()
	return max(step, -step) > s.maxLead()
}

// followGrant lets other calls leap to the offset with which a waiter has got the lock.
func (s *quorumStore) followGrant(offset int64) {
	if s.isLeap(offset) {
		s.tokenOffset.Store(offset)
	}
}
