// Package explore tries all that can happen in a small system: from each state every step
// that may be next, breadth first, until no new state is found. What it reports broken comes
// with the shortest way to it.
package explore

import (
	"fmt"
	"hash/maphash"
	"strings"
)

// Model is a system whose states are values without pointers.
type Model[S comparable] interface {
	Start() S
	// Next calls emit with each state that can follow s, and says what happens: a format for
	// at most two numbers.
	Next(s S, emit func(to S, what string, a, b int))
	// Broken says which promise s breaks, "" none.
	Broken(s S) string
	// Text tells a state to people.
	Text(s S) string
}

// Report is what was found.
type Report struct {
	States int
	Steps  int // from state to state
	Depth  int // of the longest of all shortest ways to a state
	Broken string
	Way    []string // to what is broken: what happened, and the state after it
}

// String tells the way to what is broken, a step a line.
func (r Report) String() string {
	return fmt.Sprintf("%s after %d steps:\n%s", r.Broken, len(r.Way)-1, strings.Join(r.Way, "\n"))
}

// search is one exploration. Of a state that was seen it keeps a hash of 64 bits: with ten million
// of them the chance that any two are taken for one is below one in 300,000.
type search[S comparable] struct {
	m       Model[S]
	seed    maphash.Seed
	seen    map[uint64]struct{}
	parents []uint32 // by number of a state
	choices []uint16 // which step of the parent's it was
	report  Report
}

// All explores m until all states are known, something is broken, or there are more than most.
func All[S comparable](m Model[S], most int) (Report, error) {
	x := &search[S]{m: m, seed: maphash.MakeSeed(), seen: map[uint64]struct{}{}}
	start := m.Start()
	x.add(start, 0, 0)
	level := []S{start}
	first := uint32(0) // the number of level[0]
	if broken := m.Broken(start); broken != "" {
		return x.found(0, broken), nil
	}
	for len(level) > 0 {
		var next []S
		for i, s := range level {
			number, choice, broken := first+uint32(i), uint16(0), ""
			m.Next(s, func(to S, _ string, _, _ int) {
				choice++
				if broken != "" || !x.add(to, number, choice) {
					return
				}
				next = append(next, to)
				broken = m.Broken(to)
			})
			x.report.Steps += int(choice)
			if broken != "" {
				return x.found(uint32(len(x.parents)-1), broken), nil
			}
			if len(x.parents) > most {
				return x.report, fmt.Errorf("more than %d states", most)
			}
		}
		first += uint32(len(level))
		level = next
		if len(next) > 0 {
			x.report.Depth++
		}
	}
	return x.report, nil
}

// add notes a state, and reports whether it is new.
func (x *search[S]) add(s S, parent uint32, choice uint16) bool {
	h := maphash.Comparable(x.seed, s)
	if _, seen := x.seen[h]; seen {
		return false
	}
	x.seen[h] = struct{}{}
	x.parents, x.choices = append(x.parents, parent), append(x.choices, choice)
	x.report.States++
	return true
}

// found makes the way to a state, by going it again.
func (x *search[S]) found(number uint32, broken string) Report {
	x.report.Broken = broken
	var choices []uint16
	for n := number; n != 0; n = x.parents[n] {
		choices = append(choices, x.choices[n])
	}
	s := x.m.Start()
	x.report.Way = []string{"at first: " + x.m.Text(s)}
	for i := len(choices) - 1; i >= 0; i-- {
		n, after, line := uint16(0), s, ""
		x.m.Next(s, func(to S, what string, a, b int) {
			if n++; n == choices[i] {
				after, line = to, say(what, a, b)
			}
		})
		s = after
		x.report.Way = append(x.report.Way, line+": "+x.m.Text(s))
	}
	return x.report
}

// After returns the state to which some steps lead from s, each the first that can happen then and whose text
// begins so. It panics if there is none.
func After[S comparable](m Model[S], s S, steps ...string) S {
	for _, want := range steps {
		found := false
		from := s
		m.Next(from, func(to S, what string, a, b int) {
			if !found && strings.HasPrefix(say(what, a, b), want) {
				s, found = to, true
			}
		})
		if !found {
			panic(want + " cannot happen after " + m.Text(from))
		}
	}
	return s
}

// say fills the numbers into what happens, as many as there is room for.
func say(what string, a, b int) string {
	numbers := []any{a, b}
	return fmt.Sprintf(what, numbers[:strings.Count(what, "%d")]...)
}
