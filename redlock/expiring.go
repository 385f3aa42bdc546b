package redlock

import (
	"maps"
	"time"

	"github.com/holdfast-go/holdfast/store/clock"
)

// expiringSet is a set of strings, each of which stays for a limited time. The zero value is empty. It is not safe for
// concurrent use.
type expiringSet struct {
	until map[string]clock.Instant

	// sweepAt is the size at which expired elements are next deleted.
	sweepAt int
}

func (s *expiringSet) add(element string, lifetime time.Duration) {
	if s.until == nil {
		s.until = make(map[string]clock.Instant)
	}
	now := clock.Now()
	if len(s.until) >= s.sweepAt {
		maps.DeleteFunc(s.until, func(_ string, until clock.Instant) bool { return until <= now })
		s.sweepAt = max(firstSweep, 2*len(s.until))
	}
	s.until[element] = now.Add(lifetime)
}

func (s *expiringSet) has(element string) bool {
	until, known := s.until[element]
	return known && clock.Now() < until
}
