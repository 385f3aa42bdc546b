package redisstore

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/holdfast-go/holdfast/internal/bound"
	"github.com/holdfast-go/holdfast/internal/contract"
	"github.com/holdfast-go/holdfast/internal/redis/wire"
	"github.com/holdfast-go/holdfast/store/clock"
)

// A new primary may lack the latest writes of the old one. So it has a grace period, in which it grants nothing and
// Lockers restore what they hold. See "A new primary" in docs/how-it-works.md.

// failover is what a Store keeps for changes of its primaries.
type failover struct {
	grace  time.Duration // 0: servers are not identified
	prefix string

	primaryChanges atomic.Uint32 // how many new primaries were found
	watching       atomic.Int32  // how many guards check their servers
	holding        atomic.Bool   // the Locker has locks
	journal        journal

	restorations atomic.Pointer[[]*restoration] // the recent ones; replaced under mu

	mu     sync.Mutex // held while a new primary is adopted
	guards []*guard   // those that know a primary
}

// SetGrace sets the grace period of a new primary, and the prefix of the key that records it. It must be called before
// the Store is used.
func (s *Store) SetGrace(grace time.Duration, prefix string) { s.grace, s.prefix = grace, prefix }

// runIDOf returns the run_id of the primary of key, or "" if that is not known.
func (s *Store) runIDOf(ctx context.Context, key string) string {
	l, _ := s.client.LinkFor(ctx, key)
	if g := s.guardOf(l); g != nil {
		return g.primary.Load().runID
	}
	return ""
}

// guardOf returns the guard of a Link, or nil if that knows no primary.
func (s *Store) guardOf(l wire.Link) *guard {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, g := range s.guards {
		if g.link == l {
			return g
		}
	}
	return nil
}

// hasOnePrimary reports whether all keys are on the same server.
func (s *Store) hasOnePrimary() bool { return !s.traits.Inner.Sharded() }

// awaitGrace waits for the end of the grace period if that has caused err, and reports whether it has come.
func awaitGrace(ctx context.Context, err error) bool {
	end, ok := contract.GraceEnd(err)
	return ok && bound.Sleep(ctx, end.Sub(clock.Now()))
}

func inGrace(err error) bool {
	_, ok := contract.GraceEnd(err)
	return ok
}
