package nesting

import (
	"errors"
	"fmt"
	"slices"
	"strconv"
	"time"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/fencing"
)

// This file is the model of what cancels work.

const (
	// lateness is how late the delayed cancellation of very young work may be.
	lateness = 250 * time.Millisecond

	// sameDeadline is how close a deadline may be to that of the outer lock and still count as that.
	sameDeadline = time.Second
)

// reason is what inner work needs to know of an event.
type reason uint8

const (
	cancellation reason = iota
	release
	loss
)

func reasonOf(cause error) reason {
	switch {
	case errors.Is(cause, holdfast.ErrLost):
		return loss
	case errors.Is(cause, holdfast.ErrReleased):
		return release
	}
	return cancellation
}

// event cancels work at some time from earliest to latest. If it is not certain, it has raced with something that prevents it.
type event struct {
	earliest, latest time.Duration
	reason           reason
	certain          bool
}

func exactly(at time.Duration, why reason) event { return event{at, at, why, true} }

func (e event) covers(at time.Duration) bool { return e.earliest <= at && at <= e.latest }

// onlyIf returns e, which is certain only if ok is true.
func (e event) onlyIf(ok bool) event {
	e.certain = e.certain && ok
	return e
}

// until returns e as a list, which is empty if e comes after end. At the same time as end it is not certain.
func (e event) until(end time.Duration) []event {
	if e.earliest > end || e.earliest >= never {
		return nil
	}
	return []event{e.onlyIf(e.latest < end)}
}

// rule returns the option that applies to n. Lead follows its caller at once, whatever its option. By default a function
// follows it after a delay, and a lock that is returned never does.
func (n *node) rule() option {
	switch {
	case n.kind == lead:
		return atOnce
	case n.call.option != noOption:
		return n.call.option
	case n.kind.runsFunction():
		return afterDelay
	}
	return unlimited
}

// times states that the least time of work is 25 s and its delay 10 s, and that WithCancelDelay sets both.
func (n *node) times() (least, delay time.Duration) {
	if n.call.option == afterDelay {
		return n.call.delay, n.call.delay
	}
	return 25 * time.Second, 10 * time.Second
}

// sharers returns n, and the Reentrant calls that have stood on its grant.
func (w *world) sharers(n *node) []*node {
	all := []*node{n}
	for _, m := range w.nodes {
		if m.call != nil && m.call.root == n && m.began != never {
			all = append(all, m)
		}
	}
	return all
}

// lastRelease returns when n was given up. A grant lasts until the last of its Locks is released.
func (w *world) lastRelease(n *node) (at time.Duration) {
	for _, m := range w.sharers(n) {
		at = max(at, m.call.released)
	}
	return at
}

// events returns what cancels the work of n, or passes through it to inner work.
func (w *world) events(n *node) []event {
	return append(w.eventsFromOutside(n), exactly(w.lastRelease(n), release))
}

// eventsFromOutside returns the events of n other than its own release. None comes before the work begins.
func (w *world) eventsFromOutside(n *node) []event {
	all := slices.Concat(w.fromGrant(n), n.fromCaller(), n.fromGates(), w.fromOuter(n))
	for i, e := range all {
		all[i].earliest, all[i].latest = max(e.earliest, n.began), max(e.latest, n.began)
	}
	return all
}

// fromGrant states that a loss, the maximum hold and Close cancel all work at once, and Shutdown that of a leader. A
// Reentrant call ends with its root.
func (w *world) fromGrant(n *node) (all []event) {
	c, end := n.call, w.lastRelease(n)
	if c.root != nil {
		return exactly(c.root.done, reasonOf(c.root.cause)).until(end)
	}
	p := w.processes[c.locker]
	all = exactly(c.lost, loss).until(min(end, p.closed))
	if c.maxHold > 0 {
		all = append(all, exactly(n.began+c.maxHold, loss).until(min(end, p.closed))...)
	}

	// Close finds nothing to cancel in a lock that was lost before.
	mayBeLost := c.lost != never || c.maxHold > 0
	sawClose := n.done == p.closed && errors.Is(n.cause, holdfast.ErrClosed) && reasonOf(n.cause) == cancellation
	all = append(all, exactly(p.closed, cancellation).onlyIf(!mayBeLost || sawClose).until(end)...)
	if p.closed <= end {
		// A lock that Close has left is lost when its validity ends, which only inner work can notice.
		all = append(all, exactly(c.validUntil, loss).onlyIf(!mayBeLost).until(end)...)
	}
	if n.kind == lead {
		all = append(all, exactly(p.shutdown, cancellation).until(c.released)...)
	}
	return all
}

// fromCaller states when the end of the caller's context cancels work. It counts only until the work has been canceled.
func (n *node) fromCaller() []event {
	caller, why := n.parent, reasonOf(n.parent.cause)
	switch rule := n.rule(); {
	case caller.done == never:
	case rule == atOnce && caller.done < n.done:
		return []event{exactly(caller.done, cancellation)}
	case rule == atOnce:
		// The work may have had another reason at the same time.
		return exactly(caller.done, why).onlyIf(false).until(n.done)
	case rule == afterDelay:
		return n.afterDelay(why).until(n.done)
	}
	return nil
}

// afterDelay states that work gets its least time from its grant. Beyond that, the caller's deadline applies on time, and its
// cancellation after the delay.
func (n *node) afterDelay(why reason) event {
	least, delay := n.times()
	canceled, deadline := max(n.began+least, n.parent.done+delay), n.ownDeadline()
	e := exactly(min(canceled, deadline), why)
	if outer := n.outer(); outer != nil && outer.deadline-deadline < sameDeadline {
		e.latest = canceled // The outer lock sees to the deadline.
	}
	if n.parent.done < n.began+lateness {
		e.latest += lateness
	}
	return e
}

// ownDeadline returns the deadline that work with a delay makes of its caller's.
func (n *node) ownDeadline() time.Duration {
	least, _ := n.times()
	return max(n.parent.deadline, n.began+least)
}

// checkDeadline states that work with a delay sees its own deadline, unless an outer lock ends it first.
func (n *node) checkDeadline() []string {
	want := n.ownDeadline()
	if n.rule() != afterDelay || n.deadline == want {
		return nil
	}
	for p := n.parent; p != nil; p = p.parent {
		if p.call != nil && n.deadline == p.deadline && p.deadline-want < sameDeadline {
			return nil
		}
	}
	return []string{fmt.Sprintf("#%d has the deadline %s, and not %s", n.id, show(n.deadline), show(want))}
}

// fromGates states that a Gate which sees a newer token cancels the work in its flow at once. Work with WithoutCancel is
// exempt, and shields the work inside it. Work that follows its caller at once needs no rule of its own.
func (n *node) fromGates() (all []event) {
	if rule := n.rule(); rule != afterDelay && rule != unlimited {
		return nil
	}
	shielded := false
	for _, p := range n.flow() {
		if p.call != nil {
			shielded = shielded || p.rule() == onlyLoss
		}
		reachesCaller := !shielded && n.parent.done <= p.overtaken
		all = append(all, exactly(p.overtaken, cancellation).onlyIf(reachesCaller).until(n.done)...)
	}
	return all
}

// fromOuter states that whatever cancels outer work cancels inner work at once. Only a loss reaches work with WithoutCancel,
// and a release does not reach work that ignores its caller.
func (w *world) fromOuter(n *node) (all []event) {
	outer := n.outer()
	if outer == nil {
		return nil
	}
	rule := n.rule()
	for _, e := range w.events(outer) {
		ignored := (rule == onlyLoss && e.reason != loss) || (rule == unlimited && e.reason == release)
		if !ignored {
			all = append(all, e.onlyIf(e.earliest > n.began))
		}
	}
	return all
}

// checkCancellation checks that the work of n was canceled when it had to be, and only for a reason.
func (w *world) checkCancellation(n *node, seen *coverage) (faults []string) {
	faults = n.checkDeadline()
	c, due, hasReason := n.call, never, false
	for _, e := range w.events(n) {
		if e.certain {
			due = min(due, e.latest)
		}
		hasReason = hasReason || e.covers(n.done)
	}
	switch {
	case n.done > due:
		faults = append(faults, fmt.Sprintf("#%d had to be canceled by %v, but was at %s", n.id, due, show(n.done)))
	case !hasReason:
		faults = append(faults, fmt.Sprintf("#%d was canceled without a reason at %v: %v", n.id, n.done, n.cause))
	}

	lostAtWork := c.lost < min(c.released, w.processes[c.locker].closed)
	if lostAtWork && n.kind.runsFunction() && n.kind != lead && !errors.Is(c.err, holdfast.ErrLost) {
		faults = append(faults, fmt.Sprintf("#%d was lost, but returned %v", n.id, c.err))
	}
	if n.done < c.released {
		seen.interrupted[reasonOf(n.cause)]++
	}
	return faults
}

// showsKnownLimit reports whether n was canceled although it is cut off, in one of the two ways in which that can happen.
func (n *node) showsKnownLimit() bool {
	return n.done != never && (n.isHiddenBackgroundTask() || n.reachedByGateThoughCutOff())
}

// isHiddenBackgroundTask reports whether n is a background task behind a custom context. The engine cannot see through that,
// and so takes n for work under the lock that has started the task.
func (n *node) isHiddenBackgroundTask() bool {
	if n.done >= n.call.released && errors.Is(n.cause, holdfast.ErrReleased) {
		return false
	}
	behindCustom, isTask, hidden := false, false, false
	for p := n.parent; p != nil; p = p.parent {
		switch {
		case p.kind == custom:
			behindCustom = true
		case p.kind == withoutCancel:
			hidden = hidden || (behindCustom && !isTask)
			isTask = true
		case p.call != nil && hidden:
			return true
		}
	}
	return false
}

// reachedByGateThoughCutOff reports whether a Gate has canceled n through work with WithoutCancel, or through a background
// task behind a custom context.
func (n *node) reachedByGateThoughCutOff() bool {
	stale, ok := errors.AsType[*fencing.StaleError](n.cause)
	behindCustom := false
	for p := n.parent; ok && p != nil && strconv.Itoa(p.id) != stale.Resource; p = p.parent {
		behindCustom = behindCustom || p.kind == custom
		if (p.kind == withoutCancel && behindCustom) || (p.call != nil && p.call.option == onlyLoss) {
			return true
		}
	}
	return false
}
