package otelholdfast

import (
	"errors"
	"fmt"
	"strings"
	"sync"

	"go.opentelemetry.io/otel"
)

const (
	maxNames      = 100
	maxNameLength = 64
	maxKeyLength  = 256
	otherName     = "other"
)

// namer derives a bounded number of names from keys.
type namer struct {
	custom func(key string) string // nil: the default

	// Jobs and leaders have a limit of their own, so that keys which begin with an ID cannot crowd them out.
	locks, singletons nameSet
}

// name returns the name of a key. singleton says that it is the key of a job or a leader.
func (n *namer) name(key string, singleton bool) string {
	name := validText(n.derive(key, singleton), maxNameLength)
	switch {
	case name == "" || name == otherName:
		return otherName
	case singleton:
		return n.singletons.admit(name)
	}
	return n.locks.admit(name)
}

func (n *namer) derive(key string, singleton bool) (name string) {
	if n.custom != nil {
		defer func() { // the end of a wait or a hold needs the series of its start
			if p := recover(); p != nil {
				otel.Handle(fmt.Errorf("otelholdfast: the function of WithName panicked: %v", p))
			}
		}()
		return n.custom(key)
	}
	key = strings.TrimLeft(key, "{:/")
	if end := strings.IndexAny(key, ":/"); end >= 0 {
		return strings.TrimSuffix(key[:end], "}")
	}
	if singleton {
		return strings.TrimSuffix(key, "}")
	}
	return ""
}

var errTooManyNames = errors.New(`otelholdfast: too many names of locks, further ones are reported as "other": give WithName a function that returns fewer`)

// nameSet holds the first maxNames names that it sees.
type nameSet struct {
	mu       sync.Mutex
	names    map[string]string // each to its own copy, which keeps no long key in memory
	reported sync.Once
}

// admit returns name if it is in the set or there is room for it, and else otherName.
func (s *nameSet) admit(name string) string {
	admitted := s.add(name)
	if admitted == "" {
		s.reported.Do(func() { otel.Handle(errTooManyNames) })
		return otherName
	}
	return admitted
}

// add returns the set's copy of name, or "" if there is no room for it.
func (s *nameSet) add(name string) string {
	s.mu.Lock()
	defer s.mu.Unlock()
	admitted, ok := s.names[name]
	if !ok && len(s.names) < maxNames {
		if s.names == nil {
			s.names = make(map[string]string)
		}
		admitted = strings.Clone(name)
		s.names[admitted] = admitted
	}
	return admitted
}

// validText returns at most limit bytes of text, as valid UTF-8: exporters drop a whole batch for an invalid string.
func validText(text string, limit int) string {
	text = strings.ToValidUTF8(text, "?")
	if len(text) <= limit {
		return text
	}
	return strings.ToValidUTF8(text[:limit], "") // without half a character
}
