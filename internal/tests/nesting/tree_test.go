package nesting

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"time"

	"github.com/holdfast-go/holdfast"
)

const (
	never = time.Duration(1 << 60)
	grid  = 500 * time.Millisecond

	maxNodes = 30
	maxDepth = 6
)

// kind says how a node makes its context from that of its parent.
type kind string

const (
	withCancel    kind = "WithCancel"
	withTimeout   kind = "WithTimeout"
	withValue     kind = "WithValue"
	withoutCancel kind = "WithoutCancel" // It begins a background task.
	custom        kind = "custom"        // See customContext.
	gate          kind = "Gate"

	acquire    kind = "Acquire"
	acquireAll kind = "AcquireAll"
	do         kind = "Do"
	doAll      kind = "DoAll"
	lead       kind = "Lead"
	onSchedule kind = "OnSchedule"
	eachTick   kind = "EachTick"
)

func (k kind) takesLock() bool { return k == acquire || k == acquireAll || k.runsFunction() }
func (k kind) runsFunction() bool {
	return k == do || k == doAll || k == lead || k == onSchedule || k == eachTick
}

// option is the option of a call that says what cancels its work.
type option string

const (
	noOption   option = "default"
	atOnce     option = "WithCancelDelay(0)"
	afterDelay option = "WithCancelDelay"
	unlimited  option = "WithCancelDelay(Unlimited)"
	onlyLoss   option = "WithoutCancel()"
)

// defaultHold is the hold of a call without WithHoldAfterCancel.
const defaultHold = -1

// node is one context of a tree. Times are counted from the start of the tree.
type node struct {
	id       int
	kind     kind
	parent   *node
	children []*node
	after    time.Duration // This is the time from the parent's start to this one's.
	life     time.Duration // After this long it is canceled, overtaken or released.
	call     *call         // It is nil unless the node takes a lock.

	// The rest is recorded. A time is never if the event has not happened.
	began     time.Duration
	deadline  time.Duration
	done      time.Duration
	cause     error
	overtaken time.Duration // Its Gate has seen a newer token.
}

// call is what a node has that takes locks.
type call struct {
	locker  int
	keys    []string
	option  option
	delay   time.Duration // Only afterDelay uses it.
	hold    time.Duration
	maxHold time.Duration // It is 0 for the default.
	shared  bool
	root    *node // A Reentrant call stands on the grant of this node.

	loseAfter time.Duration // If it is not 0, the server loses the last key after this long.
	stops     bool          // The work returns when it is canceled, and does not use up its life.
	linger    time.Duration // This is how long it then takes to return.
	result    error

	// The rest is recorded.
	lock       *holdfast.Lock
	validUntil time.Duration // This is what the lock reports when all is over.
	released   time.Duration
	lost       time.Duration
	err        error
	free       []time.Duration // This is when another process got each key. It is nil if nobody has tried.
}

func pick[T any](r *rand.Rand, of ...T) T { return of[r.IntN(len(of))] }

func steps(r *rand.Rand, of ...time.Duration) time.Duration { return pick(r, of...) * grid }

// upTo returns from 1 to n steps of the grid.
func upTo(r *rand.Rand, n int) time.Duration { return time.Duration(1+r.IntN(n)) * grid }

func (w *world) addNode(parent *node, k kind) *node {
	n := &node{id: len(w.nodes), kind: k, parent: parent, began: never, deadline: never, done: never, overtaken: never}
	w.nodes = append(w.nodes, n)
	if parent != nil {
		parent.children = append(parent.children, n)
	}
	return n
}

// grow gives parent one or two random subtrees.
func (w *world) grow(r *rand.Rand, parent *node, depth int) {
	for range 1 + r.IntN(2) {
		if len(w.nodes) > maxNodes {
			return
		}
		n := w.addNode(parent, pick(r,
			withCancel, withCancel, withTimeout, withValue, withoutCancel, custom, gate,
			acquire, acquire, acquire, do, do, do, acquireAll, doAll, lead, onSchedule, eachTick))
		n.after, n.life = steps(r, 0, 0, 0, 1, 1, 2), steps(r, 1, 2, 3, 4, 6, 8, 16, 24, 40, 56, 80)
		if n.kind.takesLock() {
			n.call = drawCall(r, n)
		}
		if depth < maxDepth && r.IntN(8) > 0 {
			w.grow(r, n, depth+1)
		}
	}
}

func drawCall(r *rand.Rand, n *node) *call {
	c := &call{
		locker: pick(r, 0, 0, 0, 1),
		keys:   []string{fmt.Sprint("k", n.id)},
		option: pick(r, noOption, noOption, noOption, atOnce, afterDelay, unlimited, onlyLoss),
		delay:  pick(r, 300*time.Millisecond, time.Second, 2*time.Second),
		hold:   pick(r, defaultHold, defaultHold, defaultHold, 0, time.Second, 5*time.Second),
		stops:  r.IntN(2) == 0,
		linger: steps(r, 0, 0, 1, 4, 8),

		released: never,
		lost:     never,
	}
	if n.kind != lead { // Lead would campaign again after an error.
		c.result = pick(r, nil, nil, errors.New("failed"), context.DeadlineExceeded)
	}
	switch roots := n.possibleRoots(); {
	case n.kind == acquireAll || n.kind == doAll:
		for i := range pick(r, 1, 2, 8) {
			c.keys = append(c.keys, fmt.Sprint("k", n.id, "-", i))
		}
	case n.kind != acquire && n.kind != do:
	case len(roots) > 0 && r.IntN(3) == 0:
		c.root = pick(r, roots...)
		c.keys, c.locker, c.hold = c.root.call.keys, c.root.call.locker, c.root.call.hold
	case r.IntN(8) == 0:
		c.shared = true
	}
	if c.root == nil && n.kind != eachTick { // The lock of a tick has another key.
		switch r.IntN(8) {
		case 0, 1:
			c.loseAfter = upTo(r, 16)
		case 2:
			c.maxHold = grid + upTo(r, 16)
		}
	}
	return c
}

// flow returns the ancestors of n, the nearest first, up to the start of a background task.
func (n *node) flow() (ancestors []*node) {
	for p := n.parent; p != nil && p.kind != withoutCancel; p = p.parent {
		ancestors = append(ancestors, p)
	}
	return ancestors
}

// outer returns the nearest lock in the flow of n, or nil.
func (n *node) outer() *node {
	for _, p := range n.flow() {
		if p.call != nil {
			return p
		}
	}
	return nil
}

// possibleRoots returns the locks that n could take again with Reentrant. The model leaves out those of an AcquireAll.
func (n *node) possibleRoots() (roots []*node) {
	for _, p := range n.flow() {
		if c := p.call; c != nil && c.root == nil && !c.shared && len(c.keys) == 1 && p.kind != eachTick {
			roots = append(roots, p)
		}
	}
	return roots
}

func (c *call) options() (opts []holdfast.Option) {
	switch c.option {
	case noOption:
	case atOnce:
		opts = append(opts, holdfast.WithCancelDelay(0))
	case afterDelay:
		opts = append(opts, holdfast.WithCancelDelay(c.delay))
	case unlimited:
		opts = append(opts, holdfast.WithCancelDelay(holdfast.Unlimited))
	case onlyLoss:
		opts = append(opts, holdfast.WithoutCancel())
	}
	if c.hold != defaultHold {
		opts = append(opts, holdfast.WithHoldAfterCancel(c.hold))
	}
	if c.root != nil {
		opts = append(opts, holdfast.Reentrant(), holdfast.WithWait(0))
	}
	if c.shared {
		opts = append(opts, holdfast.Shared())
	}
	if c.maxHold > 0 {
		opts = append(opts, holdfast.WithMaxHold(c.maxHold))
	}
	return opts
}

func show(at time.Duration) string {
	if at == never {
		return "never"
	}
	return at.String()
}

// String draws the tree with its record.
func (w *world) String() string {
	var b strings.Builder
	for i, p := range w.processes {
		fmt.Fprintf(&b, "Locker %d: shutdown %s, closed %s\n", i, show(p.shutdown), show(p.closed))
	}
	for _, n := range w.nodes {
		if n.began == never {
			continue
		}
		for p := n.parent; p != nil; p = p.parent {
			b.WriteString("  ")
		}
		fmt.Fprintf(&b, "#%d %s: began %s, deadline %s, done %s (%.40v)", n.id, n.kind, show(n.began), show(n.deadline), show(n.done), n.cause)
		if n.overtaken != never {
			fmt.Fprint(&b, ", overtaken ", n.overtaken)
		}
		if c := n.call; c != nil {
			fmt.Fprintf(&b, "; Locker %d, %s %v, hold %v, maxHold %v, shared %v; lost %s, released %s with %v, free %v",
				c.locker, c.option, c.delay, c.hold, c.maxHold, c.shared, show(c.lost), show(c.released), c.result, c.free)
			if c.root != nil {
				fmt.Fprint(&b, "; nested on #", c.root.id)
			}
		}
		b.WriteString("\n")
	}
	return b.String()
}
