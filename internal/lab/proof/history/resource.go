package history

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/anishathalye/porcupine"
)

// changesOf returns what was done to each resource, in the order of the beginnings. What
// surely had no effect and tells nothing is left out.
func changesOf(calls []*call) map[string][]*call {
	changes := map[string][]*call{}
	for _, c := range calls {
		switch c.What {
		case enter, write, update:
			changes[c.Key] = append(changes[c.Key], c)
		case read:
			if c.Stage == ok {
				changes[c.Key] = append(changes[c.Key], c)
			}
		}
	}
	for key, list := range changes {
		slices.SortStableFunc(list, func(a, b *call) int { return cmp.Compare(a.from, b.from) })
		changes[key] = settle(list)
	}
	return changes
}

// settle gives an end to changes of unknown fate: once a greater token was surely seen they can
// have no effect any more, so they may as well be over. Without that they would be under way
// to the end of the history, and each would double the work of judging it.
func settle(list []*call) []*call {
	return slices.DeleteFunc(list, func(c *call) bool {
		if c.Stage != info {
			return false
		}
		for _, newer := range list {
			if newer.Stage == ok && newer.What != read && newer.Token > c.Token {
				c.to = min(c.to, newer.to)
			}
		}
		return c.to < c.from
	})
}

// resourceState is a resource as the model sees it.
type resourceState struct {
	token int64
	value string
	known bool // the value is: what was there at the beginning is not, until it is read
}

// holds reports whether the value can be v, and takes it in.
func (s *resourceState) holds(v string) bool {
	possible := !s.known || s.value == v
	s.value, s.known = v, true
	return possible
}

func resourceModel(before resourceState) porcupine.Model {
	return porcupine.Model{
		Init: func() any { return before },
		Step: func(state, input, _ any) (bool, any) { return state.(resourceState).step(input.(*call)) },
		Hash: func(state any) uint64 { return uint64(state.(resourceState).token) },
	}
}

// step is one change, or a look.
func (s resourceState) step(c *call) (bool, any) {
	before := s
	if c.What == read {
		possible := s.holds(c.Value)
		return possible, s
	}
	stale := c.Token < s.token
	switch {
	case c.Stage == fail: // an equal token may be refused, where each is taken once
		return c.Token <= s.token, s
	case stale:
		return c.Stage == info, s
	}
	s.token = c.Token
	switch c.What {
	case write:
		s.value, s.known = c.Value, true
	case update:
		if c.Stage == info && c.Saw == "" && c.Value == "" {
			s.known = false // a process that was killed has not told what it found and wrote
			break
		}
		if !s.holds(c.Saw) {
			return c.Stage == info, before
		}
		s.value = c.Value
	}
	return true, s
}

// after returns the state after a piece of a history that was legal, unless that depends on
// the order of changes that overlap.
func (s resourceState) after(piece []*call) (state resourceState, clear bool) {
	var last *call // the latest to tell the value
	for _, c := range piece {
		if c.Stage == ok && c.What != read {
			s.token = max(s.token, c.Token)
		}
		if c.Stage == ok && c.What != enter {
			last = c
		}
	}
	for _, c := range piece {
		changes := (c.What == write || c.What == update) && c.Stage != fail
		if changes && c != last && (last == nil || c.to >= last.from) {
			return s, false
		}
	}
	if last != nil {
		s.value, s.known = last.Value, true
	}
	return s, true
}

func (c *call) span() (from, to time.Duration) { return c.from, c.to }

// resource judges what was done to one resource.
func (j *judge) resource(key string, list []*call) {
	for _, c := range list {
		switch {
		case c.What == read:
		case c.Stage == ok:
			j.verdict.Changes++
		case c.Stage == fail:
			j.verdict.Refusals++
		}
	}
	if !slices.Contains(j.rules, Fencing) {
		return
	}
	state := resourceState{}
	clear := func(piece []*call) bool { _, clear := state.after(piece); return clear }
	for _, piece := range cut(list, clear) {
		ops := make([]porcupine.Operation, len(piece))
		for i, c := range piece {
			ops[i] = porcupine.Operation{ClientId: i, Input: c, Call: int64(c.from), Return: int64(c.to)}
		}
		left, legal := j.check(Fencing, key, resourceModel(state), ops)
		if !legal {
			j.explainChange(key, list, left.Input.(*call))
			return
		}
		state, _ = state.after(piece)
	}
}

// explainChange finds what a resource should not have done; left is a call that no order explains.
func (j *judge) explainChange(key string, list []*call, left *call) {
	for _, c := range list {
		var newer *call
		for _, other := range list {
			seen := other.What != read && other.Stage == ok && other.Token > c.Token && other.to < c.from
			maySee := other.What != read && other.Stage != fail && other.Token >= c.Token && other.from <= c.to
			if c.Stage == ok && seen || c.Stage == fail && maySee {
				newer = other
				break
			}
		}
		switch {
		case c.What == read:
		case c.Stage == ok && newer != nil:
			j.find(Fencing, key, fmt.Sprintf("it took token %d of %s after it had seen token %d of %s",
				c.Token, c.Process, newer.Token, newer.Process), newer, c)
			return
		case c.Stage == fail && newer == nil:
			j.find(Fencing, key, fmt.Sprintf("it refused token %d of %s without having seen a newer one", c.Token, c.Process), c)
			return
		}
	}
	calls := []*call{left}
	for _, c := range list { // the latest change before
		if c.What != read && c.Stage == ok && c.to < left.from && (len(calls) == 1 || c.to > calls[1].to) {
			calls = append(calls[:1], c)
		}
	}
	j.find(Fencing, key, fmt.Sprintf("no order of the changes explains what %s found", left.Process), calls...)
}
