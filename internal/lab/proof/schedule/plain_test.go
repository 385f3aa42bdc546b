package schedule

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/fencing"
)

const (
	key   = "k"
	thief = "thief/1" // the value after a step "steal"

	// redialling is the longest pause of go-redis between two tries.
	redialling = 512 * time.Millisecond

	// slack is how late the library may be in virtual time, by the pauses of its own that do not depend on the TTL.
	slack = 150 * time.Millisecond

	// holdAfterCancel is how long a key is kept after the work under its lock was interrupted.
	holdAfterCancel = 3 * time.Second
)

// plainWorld is one schedule under way: three processes, one lock, and what was promised to them.
type plainWorld struct {
	*world
	fenced  bool
	lockers [3]*holdfast.Locker // made when they are needed
	holds   []*hold
	queue   []*wait // in the order in which they came
	newest  fencing.Token

	restarted  bool // connections may be broken
	forgot     bool // the server has lost its queue
	maybeGrace bool // the server has restarted without its data, and no attempt has succeeded since
	wipes      int  // The server has restarted without its data so many times.
}

// hold is a lock that was granted.
type hold struct {
	*holdfast.Lock
	fixed    bool      // it is not renewed
	spoiled  time.Time // when its key was taken from it; zero: it was not
	over     bool      // it was released
	extended bool      // Extend has doubled its lease.
}

// wait is an Acquire under way.
type wait struct {
	fixed  bool
	cancel context.CancelFunc
	got    chan *holdfast.Lock
	err    error // after got
	loose  bool  // the server has forgotten its place
	lucky  bool  // the lock was free when it came: it may get it before those who wait
	robbed bool  // it may have had the lock when something took the key, before we knew
}

// broken is a promise that was not kept.
type broken struct{ error }

func (w *plainWorld) fail(format string, args ...any) { panic(broken{fmt.Errorf(format, args...)}) }

// run makes a schedule happen, and checks after each step what was promised.
func run(on *world, x plan) (err error) {
	w := &plainWorld{world: on, fenced: x.fenced}
	defer func() {
		switch r := recover().(type) {
		case nil:
		case broken:
			err = r
		default:
			panic(r)
		}
		w.cleanUp()
	}()
	for i, s := range x.steps {
		w.do(s)
		w.check()
		if len(w.queue) > 4 && i < len(x.steps)-1 { // so that it ends in time
			w.giveUp(0)
		}
	}
	w.end()
	return nil
}

func (w *plainWorld) do(s step) {
	switch s.what {
	case "try":
		w.try(s)
	case "wait":
		w.wait(s)
	case "give up":
		if len(w.queue) > 0 {
			w.giveUp(s.which % len(w.queue))
		}
	case "release", "extend":
		if len(w.holds) == 0 {
			return
		}
		if h := w.holds[s.which%len(w.holds)]; s.what == "release" {
			w.release(h)
		} else {
			w.extend(h)
		}
	case "pass":
		w.pass(time.Duration(s.ms) * time.Millisecond)
	case "steal":
		w.spoil(func() { w.command("SET", key, thief, "PX", "500") })
	case "expire":
		w.spoil(func() { w.command("DEL", key) })
	case "flush":
		w.spoil(func() { w.command("FLUSHALL") })
		w.forget()
	case "restart":
		w.restarted = true
		w.spoil(w.restart)
		if !w.virtual {
			w.maybeGrace = true
			w.wipes++
			w.forget()
		}
	}
}

// locker returns that of one of the processes.
func (w *plainWorld) locker(i int) *holdfast.Locker {
	l := &w.lockers[i%len(w.lockers)]
	if *l == nil {
		var opts []holdfast.Option
		if w.fenced {
			opts = append(opts, holdfast.WithFencing(fencing.ClockFloor))
		}
		var err error
		if *l, err = w.newLocker(w.client(), opts...); err != nil {
			w.fail("New: %w", err)
		}
	}
	return *l
}

// lease returns the options of one acquisition.
func (w *plainWorld) lease(s step) []holdfast.Option {
	if s.fixed {
		return []holdfast.Option{holdfast.WithoutRenewal()}
	}
	return nil
}

// try makes one attempt: it gets the lock exactly if that is free.
func (w *plainWorld) try(s step) {
	before, left := w.look()
	start := time.Now()
	k, err := w.locker(s.which).TryAcquire(context.Background(), key, w.lease(s)...)
	// After a restart an attempt takes time, in which a lease may end, or one who gave up may hand the lock back.
	held := before == thief || slices.ContainsFunc(w.holds, func(h *hold) bool { return h.Owner() == before && h.Err() == nil })
	taken := w.still() && before != "" || w.virtual && held && time.Since(start) < left
	switch {
	case err == nil && taken:
		w.fail("granted while %q had it", before)
	case err == nil:
		w.maybeGrace = false
		w.granted(&hold{Lock: k, fixed: s.fixed})
	case w.restarted && errors.Is(err, holdfast.ErrUnavailable): // one of the old connections
	case !errors.Is(err, holdfast.ErrNotAcquired):
		w.fail("neither taken nor refused: %w", err)
	case before == "" && len(w.queue) == 0 && w.virtual:
		w.fail("refused while nobody had it: %w", err)
	}
}

// wait starts to wait in the queue, and returns when it has a place or the lock.
func (w *plainWorld) wait(s step) {
	spare := func() int { // places beyond those of the waiters
		unserved := slices.DeleteFunc(slices.Clone(w.queue), func(x *wait) bool { return len(x.got) > 0 })
		places, _ := w.command("ZCARD", "{"+key+"}:queue").(int64)
		return int(places) - len(unserved)
	}
	if !w.virtual { // a place is given up in the background, and must not be taken for the new one
		w.settle(func() bool { return spare() <= 0 })
	}
	ctx, cancel := context.WithCancel(context.Background())
	before, _ := w.look()
	free := before == "" || before == thief && !w.virtual // whose lease may end just now
	x := &wait{fixed: s.fixed, cancel: cancel, got: make(chan *holdfast.Lock, 1), lucky: free}
	l := w.locker(s.which)
	go func() { // ended by cancel, at the latest by cleanUp
		k, err := l.Acquire(ctx, key, w.lease(s)...)
		x.err = err
		x.got <- k
	}()
	w.queue = append(w.queue, x)
	if !w.settle(func() bool { return len(x.got) > 0 || spare() >= 0 }) {
		w.fail("a waiter has neither the lock nor a place")
	}
}

// granted notes a lock that was granted: its token is greater than all before.
func (w *plainWorld) granted(h *hold) {
	if w.fenced && h.Token() <= w.newest && h.spoiled.IsZero() {
		w.fail("token %d after %d", h.Token(), w.newest)
	}
	w.newest = max(w.newest, h.Token())
	w.holds = append(w.holds, h)
}

// giveUp ends a wait.
func (w *plainWorld) giveUp(i int) {
	x := w.queue[i]
	x.cancel()
	k := <-x.got
	w.queue = slices.Delete(w.queue, i, i+1)
	if (k == nil) != (x.err != nil) {
		w.fail("lock %v and error %v", k, x.err)
	}
	if k != nil { // it was granted at the same moment
		_ = k.Release()
	}
}

// release releases a lock: it says whether that was ours until then, and hands it to the first waiter.
func (w *plainWorld) release(h *hold) {
	before, left := w.look()
	restorable := w.maybeGrace && h.Err() == nil
	outlastedLease := h.fixed && h.Err() != nil
	err := h.Release()
	ours := before == h.Owner()

	// A holder may restore its key, and then learn that it has missed a primary on which others could take the lock.
	mayHaveMissedPrimary := w.wipes > 1 && !h.spoiled.IsZero()
	switch {
	case h.over && !errors.Is(err, holdfast.ErrNotHeld):
		w.fail("released again: %v", err)
	case h.over:
		return
	case mayHaveMissedPrimary && errors.Is(err, holdfast.ErrLost):
		// The key of such a lock is deleted in the background.
		w.settle(func() bool {
			value, _ := w.look()
			return value != h.Owner()
		})
	case ours && err != nil && (w.virtual || left > w.ttl/2):
		w.fail("it was ours, and Release says %w", err)
	case restorable && err == nil: // released before it was put back, while the server grants nothing
	case !ours && !errors.Is(err, holdfast.ErrLost):
		w.fail("%q had it, and Release says %v", before, err)
	}
	h.over = true
	now, _ := w.look()
	if now == h.Owner() || !ours && before != "" && w.still() && now != before {
		w.fail("after Release %q has it, before it was %q", now, before)
	}
	if ours && err == nil && len(w.queue) > 0 && !w.queue[0].loose {
		x, start := w.queue[0], time.Now()
		if !w.settle(func() bool { return len(x.got) > 0 }) {
			w.fail("the first waiter does not get it after a release")
		}
		switch late := time.Since(h.ValidUntil().Add(holdAfterCancel)); {
		case !w.still() || w.forgot: // After a flush it can take a heartbeat.
		case outlastedLease && (late < 0 || late > slack):
			w.fail("the first waiter has it %v after the end of the hold", late)
		case !outlastedLease && time.Since(start) > 0:
			w.fail("the first waiter has it only %v after a release", time.Since(start))
		}
	}
}

// extend sets a lease, of a lock that is still ours.
func (w *plainWorld) extend(h *hold) {
	before, left := w.look()
	valid, err := h.Err() == nil, h.Extend(context.Background(), 2*w.ttl)
	h.extended = h.extended || err == nil
	switch now, after := w.look(); {
	case err == nil && w.virtual && (before != h.Owner() || now != before || after < 2*w.ttl-slack):
		w.fail("extended, while %q had it, and %q has it for %v", before, now, after)
	case err != nil && valid && before == h.Owner() && !w.restarted && (w.virtual || left > w.ttl/2):
		w.fail("it was ours, and Extend says %w", err)
	case err != nil && before != "" && before != h.Owner() && now != before && w.still():
		w.fail("Extend of a lost lock has changed the key from %q to %q", before, now)
	}
}

// still reports whether all that the library does is done at once: no message is lost, and nothing is tried again.
func (w *plainWorld) still() bool { return w.virtual && !w.restarted }

// spoil lets something take the key from whoever has it.
func (w *plainWorld) spoil(how func()) {
	value, _ := w.look()
	how()
	for _, x := range w.queue { // in real time one of them may have got the key since we looked
		x.robbed = !w.virtual
	}
	if now, _ := w.look(); now != value {
		for _, h := range w.holds {
			if h.Owner() == value && h.spoiled.IsZero() {
				h.spoiled = time.Now()
			}
		}
	}
	w.pass(time.Millisecond) // so that the clock, which is the floor of tokens, has gone on
}

// forget notes that the server has lost its queue.
func (w *plainWorld) forget() {
	w.forgot = true
	for _, x := range w.queue {
		x.loose = true
	}
}
