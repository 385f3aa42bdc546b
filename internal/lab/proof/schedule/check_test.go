package schedule

import (
	"strings"
	"time"
)

// check compares the world with what is promised.
func (w *plainWorld) check() {
	w.settle(func() bool { return true })
	w.served()
	value, left := w.look()
	var believers []*hold
	for _, h := range w.holds {
		err := h.Err()
		if err == nil && h.spoiled.IsZero() {
			believers = append(believers, h)
		}
		if err == nil && h.over {
			w.fail("a released lock is held")
		}
		if w.virtual {
			w.checkHold(h, err, value, left)
		}
	}
	still := 0 // asked again, so that two were held at the moment between
	for _, h := range believers {
		if h.Err() == nil {
			still++
		}
	}
	if still > 1 {
		w.fail("%d hold it", still)
	}
}

// checkHold compares what one lock says with the key, at the same moment of virtual time.
func (w *plainWorld) checkHold(h *hold, err error, value string, left time.Duration) {
	told := 2 * w.ttl / 3 // by the next renewal, also of a lease that Extend has made twice as long
	switch {
	case h.fixed && h.extended: // Without renewals, only the end of the lease tells.
		told = 2 * w.ttl
	case w.restarted: // the first renewal may fail with the old connection, and the next waits for a new one
		told = w.ttl + redialling
	case h.fixed:
		told = w.ttl
	}
	switch until := time.Until(h.ValidUntil()); {
	case (h.Context().Err() == nil) != (err == nil):
		w.fail("the context says %v, and Err %v", h.Context().Err(), err)
	case err == nil && h.spoiled.IsZero() && value != h.Owner():
		w.fail("the holder's belief outlives the key, which has %q", value)
	case err == nil && h.spoiled.IsZero() && until > left:
		w.fail("validity is longer by %v than the lease", until-left)
	case err == nil && !h.spoiled.IsZero() && time.Since(h.spoiled) > told+slack:
		w.fail("it was taken %v ago, and nobody has told", time.Since(h.spoiled))
	case err != nil && !h.over && !h.fixed && h.spoiled.IsZero():
		w.fail("lost without a reason: %w", err)
	}
}

// served takes in those who have got the lock: in the order in which they came.
func (w *plainWorld) served() {
	for i := 0; i < len(w.queue); i++ {
		x := w.queue[i]
		if len(x.got) == 0 {
			continue
		}
		k := <-x.got
		if x.err != nil {
			w.fail("a wait without an end has ended: %w", x.err)
		}
		lucky := x.lucky && i == len(w.queue)-1
		for _, before := range w.queue[:i] {
			if !x.loose && !before.loose && !lucky {
				w.fail("number %d was served before the first", i+1)
			}
		}
		w.queue = append(w.queue[:i:i], w.queue[i+1:]...)
		h := &hold{Lock: k, fixed: x.fixed}
		if value, _ := w.look(); x.robbed && value != k.Owner() {
			h.spoiled = time.Now()
		}
		w.granted(h)
		i = -1 // one who came before may have been served at the same time
	}
}

// end releases all, and looks for what is left behind.
func (w *plainWorld) end() {
	for len(w.queue) > 0 {
		w.giveUp(0)
	}
	for _, h := range w.holds {
		_ = h.Release() // what it says was tried before
	}
	for _, l := range w.lockers {
		if l == nil {
			continue
		}
		if err := l.Close(); err != nil && w.virtual {
			w.fail("Close: %w", err)
		}
	}
	if !w.virtual {
		return
	}
	w.pass(6 * time.Second) // for what the thief has left, and for queues, which end by themselves
	for _, name := range w.command("KEYS", "*").([]any) {
		if !strings.HasSuffix(name.(string), ":fence") {
			w.fail("%q is left behind", name)
		}
	}
}

// cleanUp ends what a schedule that was broken off has left.
func (w *plainWorld) cleanUp() {
	for _, x := range w.queue {
		x.cancel()
	}
	for _, l := range w.lockers {
		if l != nil {
			_ = l.Close()
		}
	}
}
