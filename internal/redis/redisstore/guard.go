package redisstore

import (
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/holdfast-go/holdfast/internal/bound"
	"github.com/holdfast-go/holdfast/internal/contract"
	"github.com/holdfast-go/holdfast/internal/redis/clients"
	"github.com/holdfast-go/holdfast/internal/redis/link"
	"github.com/holdfast-go/holdfast/store/clock"
)

// A new primary may lack the latest writes of the old one. So it has a grace period, in which it grants nothing and
// Lockers restore what they hold. See "A new primary" in docs/how-it-works.md.

// refreshEvery is how often a primary's record is rewritten, and a server that did not identify itself is asked again.
const refreshEvery = 10 * time.Minute

// failover is what a Store keeps for changes of its primaries.
type failover struct {
	grace  time.Duration // 0: servers are not identified
	prefix string

	innerKind clients.Kind // of the client, or of the one that it wraps

	switches atomic.Uint32 // how many new primaries were found
	watching atomic.Int32  // how many guards check their servers
	holding  atomic.Bool   // the Locker has locks
	journal  journal

	restorations atomic.Pointer[[]*restoration] // the recent ones; replaced under mu

	mu     sync.Mutex // held while a new primary is adopted
	guards []*guard   // those that know a primary
}

// SetGrace sets the grace period of a new primary, and the prefix of the key that records it. It must be called before
// the Store is used.
func (s *Store) SetGrace(grace time.Duration, prefix string) { s.grace, s.prefix = grace, prefix }

// guard is the [link.Guard] of one address: it notices when another primary answers there, and refuses grants during
// its grace period.
type guard struct {
	s    *Store
	link *link.Link

	primary        atomic.Pointer[primary] // nil: none has been identified; replaced under failover.mu
	refusal        atomic.Pointer[contract.GraceError]
	anonymousUntil atomic.Int64 // a clock.Instant: until then the server is not asked who it is
	watch          watch
}

func (s *Store) newGuard(l *link.Link) link.Guard { return &guard{s: s, link: l} }

// Admit implements [link.Guard].
func (g *guard) Admit(cmd redis.Cmder) error {
	g.noteUse(cmd)
	refusal := g.refusal.Load()
	switch {
	case refusal == nil:
	case clock.Now() >= refusal.Until:
		g.refusal.CompareAndSwap(refusal, nil)
	case waitsForGrace(cmd.Args()):
		return refusal
	}
	return nil
}

// waitsForGrace reports whether a command may grant a lock, or decides whether a tick runs.
func waitsForGrace(args []any) bool {
	if args[0] == "set" {
		return true
	}
	switch {
	case releaseScript.RunBy(args), leaveScript.RunBy(args):
		keys, _ := args[2].(int)
		return keys > holderKeys // with the queue's keys it hands the lock over
	case tickScript.RunBy(args):
		return len(args) == 4 // it only reads
	}
	return acquireScript.RunBy(args) || waitScript.RunBy(args) || enterScript.RunBy(args) || allScript.RunBy(args) || attachScript.RunBy(args)
}

// Identify implements [link.Guard].
func (g *guard) Identify(ctx context.Context, conn link.Conn) error {
	if g.s.grace == 0 || clock.Now() < clock.Instant(g.anonymousUntil.Load()) {
		return nil
	}
	err := g.identify(ctx, conn)
	if errors.Is(err, errAnonymous) {
		g.anonymousUntil.Store(int64(clock.Now().Add(refreshEvery)))
		return nil
	}
	return err
}

func (g *guard) identify(ctx context.Context, conn link.Conn) error {
	r, err := readReplication(ctx, conn)
	if err != nil {
		return err
	}
	known := g.primary.Load()
	if known != nil && r.id == known.id && clock.Now().Sub(known.readAt) < refreshEvery {
		g.watch.confirm(r)
		return nil
	}
	p, err := g.s.readPrimary(ctx, conn, r)
	if err != nil {
		return err
	}
	if p.continues(known) {
		g.refresh(ctx, conn, known, p)
		return nil
	}
	if known.supersedes(p, conn) {
		return errFormerPrimary
	}
	previous := g.predecessor(p)
	request := recordRequest{grace: g.s.grace, replaced: previous != nil || p.promotion != ""}
	if previous != nil {
		request.previous = previous.record
	}
	if err := p.readRecord(ctx, conn, request); err != nil {
		return err
	}
	return g.adopt(conn, p, previous)
}

var errFormerPrimary = errors.New("the connection leads to a former primary")

// supersedes reports whether another primary, which conn leads to, must not take the place of p: conn is older than p, or
// it is the one that p has just replaced. Sentinels and names can point back for a moment. If they go on doing so, the
// failover was called off. p may be nil.
func (p *primary) supersedes(other *primary, conn link.Conn) bool {
	return p != nil && (conn.Dialed() < p.foundAt || (other.continues(p.left) && clock.Now().Sub(p.foundAt) < suspectFor))
}

// refresh keeps the record of a known primary from expiring. A grace period that others may have begun there is not
// for this Locker, which has seen no change.
func (g *guard) refresh(ctx context.Context, conn link.Conn, known, p *primary) {
	_ = p.readRecord(ctx, conn, recordRequest{}) // it is tried again long before the record expires
	p.foundAt, p.promotion, p.left = known.foundAt, known.promotion, known.left
	if p.name == "" {
		p.name, p.since = known.name, known.since
	}
	g.primary.CompareAndSwap(known, p)
	g.watch.confirm(p.replication)
}

// predecessor returns the latest primary that p may have replaced, or nil. In a Cluster that had another address.
func (g *guard) predecessor(p *primary) (latest *primary) {
	g.s.mu.Lock()
	defer g.s.mu.Unlock()
	mayHaveMoved := g.s.innerKind == clients.Cluster && p.former != ""
	for _, other := range g.s.guards {
		known := other.primary.Load()
		related := other == g || (mayHaveMoved && known.id == p.former)
		if related && !p.continues(known) && (latest == nil || known.foundAt > latest.foundAt) {
			latest = known
		}
	}
	return latest
}

// adopt makes p the guard's primary, unless another connection has done so.
//
// Invariant: grants are refused and hand-overs distrusted before the Locker lists its locks, and the Locker accepts no
// grant afterwards that it had asked for before. So each lock is either restored, or was granted after the grace.
func (g *guard) adopt(conn link.Conn, p, previous *primary) error {
	s := g.s
	s.mu.Lock()
	defer s.mu.Unlock()
	known := g.primary.Load()
	seenElsewhere := slices.ContainsFunc(s.guards, func(other *guard) bool { return p.continues(other.primary.Load()) })
	switch {
	case p.continues(known):
		return nil
	case known.supersedes(p, conn):
		return errFormerPrimary
	case known != nil:
		conn.Adopt()
		p.left = &primary{runID: known.runID, promotion: known.promotion}
	}
	p.foundAt = clock.Now()
	for _, other := range s.guards {
		p.completeUntil = max(p.completeUntil, other.watch.replicatedTo(p))
		if other != g && previous != nil && other.primary.Load() == previous {
			other.watch.retire()
		}
	}
	if p.opensAt != 0 {
		g.refusal.Store(&contract.GraceError{Server: p.addr, Until: p.opensAt})
	}
	if (previous != nil || p.opensAt != 0) && !seenElsewhere { // a Cluster client may have two Links to one member
		s.Queue.DistrustBefore(max(p.foundAt, p.opensAt))
		s.beginRestoration(p, g.link)
	}
	g.watch.begin(p.replication, known == nil && s.Client.Kind == clients.Sentinel)
	g.primary.Store(p) // last: other connections skip all this once they find it
	if known == nil {
		s.guards = append(slices.DeleteFunc(s.guards, (*guard).isObsolete), g)
	}
	return nil
}

// runIDOf returns the run_id of the primary of key, or "" if that is not known.
func (s *Store) runIDOf(ctx context.Context, key string) string {
	l, _ := s.router.LinkFor(ctx, key)
	if g := s.guardOf(l); g != nil {
		return g.primary.Load().runID
	}
	return ""
}

// guardOf returns the guard of a Link, or nil if that knows no primary.
func (s *Store) guardOf(l *link.Link) *guard {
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
func (f *failover) hasOnePrimary() bool {
	return f.innerKind == clients.Single || f.innerKind == clients.Sentinel
}

// isObsolete reports whether a guard's server has not been used for so long that it may be forgotten.
func (g *guard) isObsolete() bool {
	return !g.watch.running.Load() && clock.Now().Sub(g.primary.Load().readAt) > recordTTL
}

// awaitGrace waits for the end of the grace period if that is what err is about, and reports whether it has come.
func awaitGrace(ctx context.Context, err error) bool {
	grace, ok := errors.AsType[*contract.GraceError](err)
	return ok && bound.Sleep(ctx, grace.Until.Sub(clock.Now()))
}

func inGrace(err error) bool {
	_, ok := errors.AsType[*contract.GraceError](err)
	return ok
}
