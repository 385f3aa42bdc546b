package world

import (
	"slices"
	"time"
)

// Span is the time between two moments.
type Span struct{ From, To time.Time }

// FromNow returns the Span that begins now.
func FromNow(d time.Duration) Span { return Span{time.Now(), time.Now().Add(d)} }

// Before returns the Span that ends at t.
func Before(t time.Time, d time.Duration) Span { return Span{t.Add(-d), t} }

// Meets reports whether s has a moment in common with one of spans.
func (s Span) Meets(spans ...Span) bool {
	return slices.ContainsFunc(spans, func(other Span) bool { return !other.To.Before(s.From) && !s.To.Before(other.From) })
}

// LongestGap returns the longest part of s that none of spans covers.
func (s Span) LongestGap(spans ...Span) (longest time.Duration) {
	free := s.From
	for _, other := range slices.SortedFunc(slices.Values(spans), func(a, b Span) int { return a.From.Compare(b.From) }) {
		if other.From.Before(s.To) && other.To.After(free) {
			longest, free = max(longest, other.From.Sub(free)), other.To
		}
	}
	return max(longest, s.To.Sub(free))
}
