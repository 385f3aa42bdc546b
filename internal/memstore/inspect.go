package memstore

import (
	"context"
	"strings"

	"github.com/holdfast-go/holdfast/internal/contract"
	"github.com/holdfast-go/holdfast/store"
)

// Inspect implements [store.Inspector].
func (s *Store) Inspect(ctx context.Context, key string) (state store.LockState, err error) {
	err = s.table.request(ctx, key, func(l *lock) error {
		state = l.state()
		return nil
	})
	return state, err
}

// List implements [store.Inspector].
func (s *Store) List(ctx context.Context, prefix, pattern string, yield func(store.LockState) bool) error {
	if err := s.table.ready(ctx); err != nil {
		return err
	}
	held := s.table.states(func(l *lock) bool {
		name, hasPrefix := strings.CutPrefix(l.key, prefix)
		return hasPrefix && len(l.holders) > 0 && matchGlob(pattern, name)
	})
	for _, state := range held {
		if !yield(state) {
			break
		}
	}
	return nil
}

// Describe implements [contract.Describer]. Only labels that an observer adds after the grant need it.
func (s *Store) Describe(ctx context.Context, all []contract.Described) {
	for _, d := range all {
		_ = s.withHolder(ctx, d.Lease, func(_ *lock, h *holder) { h.Description = d.Description })
	}
}

// Break implements [store.Breaker].
func (s *Store) Break(ctx context.Context, lease store.Lease) error {
	err := s.withHolder(ctx, lease, (*lock).remove)
	if err == nil {
		for _, client := range s.table.clients() {
			client.settings.Broken(lease.Owner)
		}
	}
	return err
}

// matchGlob reports whether name matches a pattern as the Redis command SCAN has them. [path.Match] differs: its
// wildcards stop at a slash.
func matchGlob(pattern, name string) bool {
	var afterStar, nameAtStar string
	sawStar := false
	for name != "" {
		if strings.HasPrefix(pattern, "*") {
			pattern = pattern[1:]
			sawStar, afterStar, nameAtStar = true, pattern, name
			continue
		}
		rest, ok := matchByte(pattern, name[0])
		switch {
		case ok:
			pattern, name = rest, name[1:]
		case sawStar: // the star takes one byte more
			nameAtStar = nameAtStar[1:]
			pattern, name = afterStar, nameAtStar
		default:
			return false
		}
	}
	return strings.Trim(pattern, "*") == ""
}

// matchByte reports whether the first element of pattern, which is no star, matches c, and returns what follows it.
func matchByte(pattern string, c byte) (rest string, ok bool) {
	switch {
	case pattern == "":
		return "", false
	case pattern[0] == '?':
		return pattern[1:], true
	case pattern[0] == '[':
		class, negated := strings.CutPrefix(pattern[1:], "^")
		rest, ok = matchClass(class, c)
		return rest, ok != negated
	case pattern[0] == '\\' && len(pattern) > 1:
		pattern = pattern[1:]
	}
	return pattern[1:], pattern[0] == c
}

// matchClass is matchByte for what follows "[" or "[^". As in Redis, the closing bracket may be missing.
func matchClass(class string, c byte) (rest string, ok bool) {
	for class != "" && class[0] != ']' {
		low, high, width := class[0], class[0], 1
		switch {
		case class[0] == '\\' && len(class) > 1:
			low, high, width = class[1], class[1], 2
		case len(class) > 2 && class[1] == '-':
			low, high, width = min(class[0], class[2]), max(class[0], class[2]), 3
		}
		ok = ok || (low <= c && c <= high)
		class = class[width:]
	}
	return strings.TrimPrefix(class, "]"), ok
}
