package history

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"time"
)

// never is the end of a call without an outcome.
const never = time.Duration(math.MaxInt64)

// call is an invocation with its outcome.
type call struct {
	Event       // the outcome, or the invocation if there is none
	begin Event // the invocation
	told  bool  // there is an outcome
	from  time.Duration
	to    time.Duration // never: the outcome is not known
}

// events returns what was recorded of the call.
func (c *call) events() []Event {
	if !c.told {
		return []Event{c.begin}
	}
	return []Event{c.begin, c.Event}
}

// callsOf joins the events of calls.
func callsOf(events []Event) ([]*call, error) {
	type id struct {
		process string
		call    int64
	}
	var calls []*call
	open := map[id]*call{}
	for _, e := range events {
		at := id{e.Process, e.Call}
		switch c := open[at]; {
		case e.Stage == invoke && c != nil:
			return nil, fmt.Errorf("history: call %d of %q begins twice", e.Call, e.Process)
		case e.Stage == invoke:
			c = &call{Event: e, begin: e, from: e.At, to: never}
			c.Stage = info
			open[at] = c
			calls = append(calls, c)
		case c == nil || c.told || c.What != e.What:
			return nil, fmt.Errorf("history: call %d of %q has an outcome without a beginning", e.Call, e.Process)
		default:
			c.Event, c.told = e, true
			if e.Stage != info { // else it may yet be done
				c.to = e.At
			}
		}
	}
	return calls, nil
}

// hold is one lock that was taken: granted at some moment of its Acquire, and surely held from
// the end of that until sure, if sure is later.
type hold struct {
	*call
	sure  time.Duration
	by    *call // which proves that; nil: nothing does
	given *call // the first release

	ended   *call // the first check that found it ended
	revived *call // a later one that did not
}

// end is the earliest moment at which the hold can have ended.
func (h *hold) end() time.Duration { return max(h.from, h.sure) }

// before reports whether h was surely granted before g, because only one can have the lock.
func (h *hold) before(g *hold) bool { return h.to < g.end() }

// holdsOf returns the holds of each key, in the order in which their calls began.
func holdsOf(calls []*call) (map[string][]*hold, error) {
	holds, owners := map[string][]*hold{}, map[string]*hold{}
	for _, c := range calls {
		switch {
		case c.What == acquire && c.Stage == ok:
			if owners[c.Owner] != nil {
				return nil, fmt.Errorf("history: the owner %q takes two locks", c.Owner)
			}
			h := &hold{call: c}
			owners[c.Owner] = h
			holds[c.Key] = append(holds[c.Key], h)
		case c.What == check || c.What == release:
			h := owners[c.Owner]
			if h == nil {
				return nil, fmt.Errorf("history: %q asks for a lock that it never took", c.Process)
			}
			h.learn(c)
		}
	}
	for _, list := range holds {
		slices.SortStableFunc(list, func(a, b *hold) int { return cmp.Compare(a.from, b.from) })
	}
	return holds, nil
}

// learn takes in what a check or a release says. A release that found the lock still held
// says so of the moment at which the first one began: that may have deleted it, and had no answer.
func (h *hold) learn(c *call) {
	proof := c
	switch {
	case c.What == release:
		if h.given == nil {
			h.given = c
		}
		proof = h.given
	case c.Stage == fail && (h.ended == nil || c.to < h.ended.to):
		h.ended = c
	case c.Stage == ok && h.ended != nil && c.from > h.ended.to:
		h.revived = c
	}
	if c.Stage == ok && proof.from > h.sure {
		h.sure, h.by = proof.from, proof
	}
}
