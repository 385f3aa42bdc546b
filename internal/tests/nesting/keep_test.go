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

// interruption is a moment after which a write may be in flight.
type interruption struct {
	at       time.Duration
	gaveUp   bool          // The holder did it itself.
	ran      time.Duration // This is how long the work had run.
	reported time.Duration // From then on the locks around the work know of it.
	certain  bool          // Otherwise it has raced with something else.
}

// holdEnd states that a key is kept for 3 s after an interruption, but not that of a reader. If the holder has given up by
// itself, it is kept for three times as long as the work had run, within limits. WithHoldAfterCancel sets both.
func (c *call) holdEnd(i interruption) time.Duration {
	switch {
	case c.hold != defaultHold:
		return i.at + c.hold
	case c.shared:
		return i.at
	case i.gaveUp:
		return i.at + min(3*time.Second, max(3*i.ran, 100*time.Millisecond))
	}
	return i.at + 3*time.Second
}

// racing returns the reasons of the events of n that may have come at some moment, other than its own release.
func (w *world) racing(n *node, at time.Duration) (reasons []reason) {
	for _, e := range w.eventsFromOutside(n) {
		if e.covers(at) {
			reasons = append(reasons, e.reason)
		}
	}
	return reasons
}

// interruptions returns those of the work of n itself.
func (w *world) interruptions(n *node) (all []interruption) {
	c, since := n.call, n.began
	if c.root != nil {
		since = c.root.began
	}
	forced := func(at time.Duration, certain bool) {
		all = append(all, interruption{at: at, reported: at, certain: certain})
	}
	gaveUp := func(at time.Duration, certain bool) {
		all = append(all, interruption{at: at, gaveUp: true, ran: at - since, reported: c.released, certain: certain})
	}

	// Work is interrupted if it is canceled before its release. The release of an outer lock counts as giving up.
	racing := w.racing(n, n.done)
	if n.done != never && (n.done < c.released || len(racing) > 0 || reasonOf(n.cause) != release) {
		mayBeRelease := reasonOf(n.cause) == release || slices.Contains(racing, release)
		mayBeForced := reasonOf(n.cause) != release || slices.Contains(racing, loss) || slices.Contains(racing, cancellation)
		gaveUp(n.done, n.done < c.released)
		if mayBeForced {
			forced(n.done, n.done < c.released && !mayBeRelease)
		}
	}
	if n.done >= c.released && len(w.racing(n, c.released)) > 0 {
		forced(c.released, false)
	}

	// A function that returns a timeout has given up, even after a cancellation, unless that is the timeout of its own context.
	if n.kind.runsFunction() && errors.Is(c.result, context.DeadlineExceeded) {
		passesOn := n.done <= c.released && errors.Is(n.cause, context.DeadlineExceeded)
		if !passesOn {
			gaveUp(c.released, n.done != c.released)
		}
	}
	return all
}

// readsOnly states that the interruption of a reader, or of a lock without a hold, keeps no key of an outer lock.
func (c *call) readsOnly() bool { return c.hold == 0 || (c.shared && c.hold == defaultHold) }

// innerInterruptions states that interrupted work also keeps the keys of the locks around it, unless it is a background task.
// A task behind a custom context cannot be told from such work.
func (w *world) innerInterruptions(n *node) (all []interruption) {
	for _, m := range w.nodes {
		if m.call == nil || m.began == never || m.call.readsOnly() {
			continue
		}
		inFlow, visible, p := true, true, m.parent
		for behindCustom := false; p != nil && p != n; p = p.parent {
			behindCustom = behindCustom || p.kind == custom
			if p.kind == withoutCancel {
				inFlow, visible = false, visible && behindCustom
			}
		}
		if p == nil || !visible {
			continue
		}
		for _, i := range w.interruptions(m) {
			if i.reported <= n.call.released {
				i.certain = i.certain && inFlow && i.reported < n.call.released
				all = append(all, i)
			}
		}
	}
	return all
}

// freeWindow returns when the keys of n become free. The hold counts from the latest interruption of any work under the grant.
func (w *world) freeWindow(n *node) window {
	c, released, closed := n.call, w.lastRelease(n), w.processes[n.call.locker].closed
	var all []interruption
	for _, m := range w.sharers(n) {
		all = slices.Concat(all, w.interruptions(m), w.innerInterruptions(m))
	}
	if closed <= released {
		// Close counts the hold of a lock that it leaves from its own start.
		all = append(all, interruption{at: closed})
	}

	// The maximum hold interrupts work even if that has been canceled before.
	unrenewed := closed
	if end := n.began + c.maxHold; c.maxHold > 0 {
		unrenewed = min(unrenewed, end)
		if end <= released {
			all = append(all, interruption{at: end, certain: end < min(released, closed)})
		}
	}

	free := certainly(released)
	for _, i := range all {
		if i.certain {
			free = free.atLeast(certainly(c.holdEnd(i)))
		} else {
			free = free.atLeast(possibly(c.holdEnd(i)))
		}
	}

	// A lease that is no longer renewed may expire under its holder.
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
