package nesting

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"
)

// This file is the model of how long a key is kept after its release.

const (
	// handOver is how long the rival may take to get a key that has become free.
	handOver = 50 * time.Millisecond

	// leastLease is what a lease of the default length has left when it is no longer renewed.
	leastLease = 19 * time.Second
)

// window is the time in which a key becomes free. It is more than a moment where events have raced.
type window struct{ earliest, latest time.Duration }

// atLeast returns the window of a key that must also be kept for other.
func (w window) atLeast(other window) window {
	return window{max(w.earliest, other.earliest), max(w.latest, other.latest)}
}

func certainly(at time.Duration) window { return window{at, at} }
func possibly(at time.Duration) window  { return window{0, at} }

// fullHold states that a key is kept for 3 s after an interruption, but not that of a reader.
func (c *call) fullHold() time.Duration {
	switch {
	case c.hold != defaultHold:
		return c.hold
	case c.shared:
		return 0
	}
	return 3 * time.Second
}

// afterGivingUp states that the default hold is three times as long as the work has run if the holder has given up by itself.
func (n *node) afterGivingUp(at time.Duration) time.Duration {
	if n.call.hold != defaultHold {
		return at + n.call.hold
	}
	return at + min(n.call.fullHold(), max(3*(at-n.began), 100*time.Millisecond))
}

// racing returns the reasons of the interruptions of n that may have come at some moment.
func (w *world) racing(n *node, at time.Duration) (reasons []reason) {
	for _, e := range w.interruptions(n) {
		if e.covers(at) {
			reasons = append(reasons, e.reason)
		}
	}
	return reasons
}

// holdOf returns the end of the hold that the work of m asks for. It works under the grant of n.
func (w *world) holdOf(m, n *node) window {
	full, short := m.done+n.call.fullHold(), n.afterGivingUp(m.done)
	if m.done >= m.call.released {
		return w.holdOfFinished(m, n)
	}

	// The release of an outer lock counts as giving up, and every other interruption gets the full hold.
	racing := w.racing(m, m.done)
	byRelease := reasonOf(m.cause) == release
	hold := certainly(full)
	if byRelease || slices.Contains(racing, release) {
		hold.earliest = short
	}
	if byRelease && !slices.Contains(racing, loss) && !slices.Contains(racing, cancellation) {
		hold.latest = short
	}
	return hold
}

// holdOfFinished is holdOf for work that was not canceled before its release.
func (w *world) holdOfFinished(m, n *node) (hold window) {
	released := m.call.released
	racedWithRelease := len(w.racing(m, released)) > 0 || (m.done == released && reasonOf(m.cause) != release)
	switch {
	case racedWithRelease:
		return possibly(released + n.call.fullHold())
	case m.kind.runsFunction() && errors.Is(m.call.result, context.DeadlineExceeded):
		return certainly(n.afterGivingUp(released))
	}
	return hold
}

// freeWindow returns when the keys of n become free.
func (w *world) freeWindow(n *node) window {
	released, closed := w.lastRelease(n), w.processes[n.call.locker].closed
	free := certainly(released)
	for _, m := range w.sharers(n) {
		free = free.atLeast(w.holdOf(m, n))
	}
	if closed <= released {
		// Close counts the hold of a lock that it leaves from its own start.
		free = free.atLeast(possibly(closed + n.call.fullHold()))
	}

	// A lease that is no longer renewed may expire under its holder.
	unrenewed := closed
	if n.call.maxHold > 0 {
		unrenewed = min(unrenewed, n.began+n.call.maxHold)
	}
	free.earliest = min(free.earliest, unrenewed+leastLease)
	return free
}

// checkKeys checks that each key of n was kept for its hold, and no longer.
func (w *world) checkKeys(n *node, seen *coverage) (faults []string) {
	c, want := n.call, w.freeWindow(n)
	for i, free := range c.free {
		wasLost := c.lost != never && i == len(c.keys)-1
		switch {
		case wasLost:
		case free < want.earliest:
			faults = append(faults, fmt.Sprintf("#%d freed %s at %v, before %v", n.id, c.keys[i], free, want.earliest))
		case free > want.latest+handOver:
			faults = append(faults, fmt.Sprintf("#%d kept %s until %s, after %v", n.id, c.keys[i], show(free), want.latest))
		case want.earliest > w.lastRelease(n):
			seen.holds++
		}
	}
	return faults
}
