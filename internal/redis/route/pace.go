package route

import (
	"time"

	"github.com/holdfast-go/holdfast/internal/redis/wire"
	"github.com/holdfast-go/holdfast/store/clock"
)

// This file decides how long a Locker waits between two dials to a server. It does no I/O and reads no clock.
//
// A TLS handshake blocks Redis for 1 to 3 ms, and a slow server is a reason to dial. Without a wait, a few hundred Lockers
// would keep their server slow for good. A small fleet never waits. In a large one, there are three reasons:
//   - Optional dials keep a distance, so that a healthy server stays fast.
//   - If the server replies slowly, a handshake would only add to its queue.
//   - If dials get no reply, the server may be too busy to finish any. The longer that lasts, the longer the wait.
//
// Only the first rests on the estimate of the fleet alone. So one that is too high costs little while the server is well.
// After a long silence, it makes a Locker reconnect some seconds later.

const (
	// With this wait for each Locker, all of them together open 200 connections a second.
	usualGapPerLocker = 2 * wire.HandshakeCost

	// With this wait they open 100, which lets an overloaded server recover. If the size is only an upper bound, the
	// limit is lower: a few Lockers on a server with large pools would reconnect much later than they need to.
	longGapPerLocker = 4 * wire.HandshakeCost
	maxLongGap       = 30 * time.Second
	maxUnmeasuredGap = 10 * time.Second

	// While dials hang, the wait is the time for which they have, divided by one of these or by [wire.HolderBackoff]. A
	// fleet that is not measured may well be small.
	measuredBackoff   = 3
	unmeasuredBackoff = 5

	// unknownFleetGap is the longest wait if the server has told nothing of its clients. The pool of go-redis dials about as
	// often while its dials hang.
	unknownFleetGap = 5 * time.Second

	// Such a Locker is probably one of a few. It keeps its pace for about as long as a lock with the default TTL can survive,
	// unless a reply that is late by overloadDelay shows that the server is overloaded, and has not vanished.
	unknownFleetPatience = 22 * time.Second
	overloadDelay        = time.Second

	// busyDelay is how much longer than usual a reply must take to show that the server has a queue.
	// If the size of the fleet is only an upper bound, it takes more: the network or a neighbor may be the cause.
	busyDelay           = 20 * time.Millisecond
	unmeasuredBusyDelay = 100 * time.Millisecond

	// maxQueueTime is for how long a missing reply may count as a slow one, see [pacer.mayBeQueued].
	maxQueueTime = 3 * time.Second

	// minBusyTime is how long a slow reply counts at least, unless a prompt one follows.
	minBusyTime = time.Second

	// The usual time of a reply may grow by this fraction of the time that passes, as after a move to a distant server.
	usualReplyDrift = 1000

	// lateDialDelay is how much longer than usual a dial must take to count as unanswered, although it has succeeded. The usual
	// time then grows by a fraction of the difference, because the cause may be a lasting one.
	lateDialDelay   = 500 * time.Millisecond
	usualDialWeight = 4
)

// pacer is what the dials to one server, and its replies, have shown so far.
type pacer struct {
	dialedAt     clock.Instant // The latest dial of a connection for commands has begun.
	subscribedAt clock.Instant // The latest dial of a connection for subscriptions has begun.
	failedAt     clock.Instant // The latest dial that got no reply has begun.
	refused      bool          // The latest dial has ended, and was refused.

	// unansweredSince is when the first dial began that has neither succeeded nor been refused. It is 0 if the latest has.
	unansweredSince clock.Instant

	// jitter is between -0.5 and 0.5. It scatters the Lockers that have met the same trouble at the same time.
	jitter float64

	usualDial    time.Duration // It is how long a dial normally takes, or 0.
	usualReply   time.Duration // It is how long the fastest recent reply took.
	repliedAt    clock.Instant
	busyUntil    clock.Instant
	overloadedAt clock.Instant // A reply was late by overloadDelay.
	replyDelay   time.Duration // It is how much longer than usual the latest reply took.
}

// dialRequest is a wish to dial.
type dialRequest struct {
	fleet    wire.Fleet
	priority wire.Priority
	holding  bool // The Locker holds locks.
	now      clock.Instant

	// awaitedFor is for how long a command has been waiting for its reply on an open connection, or 0.
	awaitedFor time.Duration
}

// allows reports whether the dial of a connection for commands may begin now.
func (p *pacer) allows(r dialRequest) bool {
	// A refused dial has cost the server nothing, and holders must be the first to reach it after a restart.
	return p.dialedAt == 0 || p.refused || r.now.Sub(p.dialedAt) >= p.gap(r)
}

// allowsSubscription reports whether the dial of a connection for subscriptions may begin now. Such a dial does not use up the
// turn of the others, which matter more.
func (p *pacer) allowsSubscription(fleet wire.Fleet, now clock.Instant) bool {
	previous, gap := max(p.dialedAt, p.subscribedAt), p.gap(dialRequest{fleet: fleet, priority: wire.Preferred, now: now})
	// After an outage the whole fleet reconnects. Only a prompt reply shows that the server has got through that.
	if fleet.IsLarge() && p.repliedAt < p.failedAt {
		previous, gap = max(p.failedAt, p.subscribedAt), p.scatter(longGap(fleet))
	}
	return previous == 0 || now.Sub(previous) >= gap
}

// gap returns the minimum time between two dials.
func (p *pacer) gap(r dialRequest) time.Duration {
	if r.fleet.IsSmall() {
		return 0
	}
	usual, unansweredFor := gapFor(r.fleet, usualGapPerLocker, r.fleet.MaxGap), p.unansweredFor(r.now)
	busy, dialsHang := p.isBusy(r.fleet, r.now) || p.mayBeQueued(r), unansweredFor >= stallTime
	silent := !busy && r.now.Sub(p.repliedAt) >= minBusyTime
	switch {
	case busy && r.priority != wire.Required:
		return max(usual, p.scatter(longGap(r.fleet)))
	case dialsHang && r.fleet.IsUnknown() && (r.holding || p.overloadedAt < p.unansweredSince):
		// Nothing shows that there is a fleet at all, or the locks depend on the dial.
		return p.scatter(min(max(unansweredFor-unknownFleetPatience, 0)/2, unknownFleetGap))
	case dialsHang && silent && r.holding:
		return max(usual, holderGap(r.fleet, unansweredFor))
	case dialsHang:
		return max(usual, p.scatter(min(unansweredFor/backoff(r.fleet), longGap(r.fleet))))
	case r.priority == wire.Optional:
		return usual
	}
	return 0
}

// isBusy reports whether the latest reply shows that a large fleet has to spare its server.
func (p *pacer) isBusy(fleet wire.Fleet, now clock.Instant) bool {
	slowEnough := fleet.Measured || p.replyDelay >= unmeasuredBusyDelay
	return fleet.IsLarge() && now < p.busyUntil && slowEnough
}

// mayBeQueued reports whether a reply that has yet to come counts as slow. If a fleet that is too large took it for a dead
// connection, a short queue on the server would make all Lockers dial, and so become a long one.
func (p *pacer) mayBeQueued(r dialRequest) bool {
	return r.fleet.TooLarge && r.awaitedFor >= p.usualReply+busyDelay && r.awaitedFor < maxQueueTime
}

func backoff(fleet wire.Fleet) time.Duration {
	if fleet.Measured {
		return measuredBackoff
	}
	return unmeasuredBackoff
}

// longGap returns the average time between two dials to an overloaded server.
func longGap(fleet wire.Fleet) time.Duration {
	switch {
	case fleet.IsUnknown():
		return unknownFleetGap
	case !fleet.Measured:
		return gapFor(fleet, longGapPerLocker, maxUnmeasuredGap)
	}
	return gapFor(fleet, longGapPerLocker, maxLongGap)
}

// holderGap returns the time between two dials of a holder whose server is silent. Its locks depend on the dial, so it
// slows down later than the others, and only as far as the server can just bear. The time is not scattered, because
// package failover relies on it.
func holderGap(fleet wire.Fleet, unansweredFor time.Duration) time.Duration {
	return min(unansweredFor/wire.HolderBackoff, gapFor(fleet, wire.HandshakeCost, longGap(fleet)))
}

// gapFor returns perLocker for each Locker of the fleet, but at most limit.
func gapFor(fleet wire.Fleet, perLocker, limit time.Duration) time.Duration {
	if fleet.Size > int(limit/perLocker) {
		return limit
	}
	return time.Duration(fleet.Size) * perLocker
}

func (p *pacer) unansweredFor(now clock.Instant) time.Duration {
	if p.unansweredSince == 0 {
		return 0
	}
	return now.Sub(p.unansweredSince)
}

func (p *pacer) scatter(d time.Duration) time.Duration {
	return d + time.Duration(p.jitter*float64(d))
}

// beginDial notes a dial of a connection for commands.
func (p *pacer) beginDial(now clock.Instant, jitter float64) {
	// A Locker that has not wanted to dial for longer than any gap knows nothing of the server's state.
	outdated := now.Sub(p.dialedAt) > 2*maxLongGap
	if p.unansweredSince == 0 || outdated {
		p.unansweredSince = now
	}
	p.dialedAt, p.refused, p.jitter = now, false, jitter
}

// dialResult is how a dial has ended.
type dialResult uint8

const (
	dialUnanswered dialResult = iota // It was canceled, or has failed after some time.
	dialAnswered                     // The server has replied, if only with an error.
	dialRefused                      // It has failed at once without a reply, because nothing listens there.
)

// endDial notes the result of a dial that began at began.
func (p *pacer) endDial(fleet wire.Fleet, began, now clock.Instant, result dialResult) {
	p.refused = result == dialRefused && began == p.dialedAt
	switch result {
	case dialUnanswered:
		p.failedAt = max(p.failedAt, began)
	case dialRefused:
		p.failedAt, p.unansweredSince = max(p.failedAt, began), 0
	case dialAnswered:
		// An overloaded server finishes some dials too. If each of those ended the wait, it would stay overloaded.
		took := now.Sub(began)
		late := p.usualDial != 0 && took >= p.usualDial+lateDialDelay
		backsOff := fleet.IsLarge() || (fleet.IsUnknown() && p.unansweredFor(now) > unknownFleetPatience)
		if late && backsOff {
			p.usualDial += (took - p.usualDial) / usualDialWeight
			return
		}
		p.usualDial, p.unansweredSince = max(took, 1), 0
	}
}

// noteReply notes how long the reply to a command has taken.
func (p *pacer) noteReply(took time.Duration, now clock.Instant) {
	if p.repliedAt == 0 {
		p.usualReply = took
	}
	p.usualReply = min(took, p.usualReply+now.Sub(p.repliedAt)/usualReplyDrift)
	p.repliedAt, p.busyUntil, p.replyDelay = now, 0, took-p.usualReply
	if p.replyDelay >= overloadDelay {
		p.overloadedAt = now
	}
	if p.replyDelay >= busyDelay {
		// The reply to the next command may take as long.
		p.busyUntil = now.Add(minBusyTime + took)
	}
}
