package route

import (
	"time"

	"github.com/holdfast-go/holdfast/internal/redis/wire"
	"github.com/holdfast-go/holdfast/store/clock"
)

// This file records what the dials to a server, and its replies, have shown. pace.go decides from that how long a dial waits.

const (
	// busyDelay is how much longer than usual a reply must take to show that the server has a queue.
	busyDelay = 20 * time.Millisecond

	// overloadDelay is that time for a long queue, see [pool.isFull].
	overloadDelay = time.Second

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

	// In a crowd, a late dial counts as unanswered only if dials have hung for this long. Until then, a neighbor or the
	// network is the likelier cause.
	distrustLateDialsAfter = 22 * time.Second
)

// pacer is what the dials to one server, and its replies, have shown so far.
type pacer struct {
	dialedAt     clock.Instant // The latest dial of a connection for commands has begun.
	subscribedAt clock.Instant // The latest dial of a connection for subscriptions has begun.
	failedAt     clock.Instant // The latest dial that got no reply has begun.
	reachedAt    clock.Instant // The latest dial that the server has accepted has begun.
	refused      bool          // The latest dial has ended, and was refused.

	// unansweredSince is when the first dial began that has neither succeeded nor been refused. It is 0 if the latest has.
	unansweredSince clock.Instant

	// queuedUntil is until when a further dial would only join the server's queue, see [pacer.noteReached].
	queuedUntil clock.Instant

	// jitter is between -0.5 and 0.5. It scatters the Lockers that have met the same trouble at the same time.
	jitter float64

	usualDial  time.Duration // It is how long a dial normally takes, or 0.
	usualReply time.Duration // It is how long the fastest recent reply took.
	repliedAt  clock.Instant
	busyUntil  clock.Instant
	replyDelay time.Duration // It is how much longer than usual the latest reply took.
}

// isBusy reports whether the latest reply shows that the server has a queue.
func (p *pacer) isBusy(now clock.Instant) bool { return now < p.busyUntil }

// isOverloaded reports whether that queue is long.
func (p *pacer) isOverloaded(now clock.Instant) bool {
	return p.isBusy(now) && p.replyDelay >= overloadDelay
}

func (p *pacer) unansweredFor(now clock.Instant) time.Duration {
	if p.unansweredSince == 0 {
		return 0
	}
	return now.Sub(p.unansweredSince)
}

// dialsHang reports whether dials have gone unanswered for longer than a healthy server takes.
func (p *pacer) dialsHang(now clock.Instant) bool { return p.unansweredFor(now) >= stallTime }

// repliedSinceDial reports whether the server has replied to a command since the latest dial began.
func (p *pacer) repliedSinceDial() bool { return p.repliedAt >= p.dialedAt }

// beginDial notes a dial of a connection for commands.
func (p *pacer) beginDial(fleet wire.Fleet, now clock.Instant, jitter float64) {
	// A Locker that has not wanted to dial for longer than any gap knows nothing of the server's state.
	outdated := now.Sub(p.dialedAt) > 2*maxLongGap
	// During an outage the Locker would have dialed again. So a reply long after the latest dial shows that the outage has ended.
	troubleWasOver := fleet.InCrowd() && p.repliedAt.Sub(p.dialedAt) > maxLastResortGap
	if p.unansweredSince == 0 || outdated || troubleWasOver {
		p.unansweredSince = now
	}
	p.dialedAt, p.refused, p.jitter = now, false, jitter
}

// noteReached notes that the server has accepted a dial which began at began. If that is late, the server is there, but has a
// queue of handshakes. Other Lockers have dialed again meanwhile, so that queue takes longer still.
func (p *pacer) noteReached(began, now clock.Instant) {
	// A dial that a later one has overtaken was not in a queue.
	if began <= p.reachedAt {
		return
	}
	p.reachedAt, p.queuedUntil = began, 0
	if took := now.Sub(began); p.isLate(took) {
		p.queuedUntil = now.Add(min(2*took, maxQueueTime))
	}
}

func (p *pacer) isLate(dialTook time.Duration) bool { return dialTook >= p.usualDial+lateDialDelay }

// dialResult is how a dial has ended.
type dialResult uint8

const (
	dialUnanswered dialResult = iota // It was canceled, or has failed after some time.
	dialAnswered                     // The server has replied, if only with an error.
	dialRefused                      // It has failed without a reply, because nothing listens there.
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
		took := now.Sub(began)
		if !p.isLate(took) {
			p.usualDial, p.unansweredSince = max(took, 1), 0
			return
		}
		// An overloaded server finishes some dials too. If each of those ended the wait, it would stay overloaded.
		backsOff := fleet.IsLarge() || (fleet.InCrowd() && p.unansweredFor(now) > distrustLateDialsAfter)
		if !backsOff || p.usualDial == 0 {
			p.unansweredSince = 0
		}
		p.usualDial += (took - p.usualDial) / usualDialWeight
	}
}

// noteReply notes how long the reply to a command has taken.
func (p *pacer) noteReply(took time.Duration, now clock.Instant) {
	if p.repliedAt == 0 {
		p.usualReply = took
	}
	p.usualReply = min(took, p.usualReply+now.Sub(p.repliedAt)/usualReplyDrift)
	p.repliedAt, p.busyUntil, p.replyDelay = now, 0, took-p.usualReply
	if p.replyDelay >= busyDelay {
		// The reply to the next command may take as long.
		p.busyUntil = now.Add(minBusyTime + took)
	}
}
