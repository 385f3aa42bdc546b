package redisstore

import (
	"context"
	"errors"
	"slices"
	"sync/atomic"
	"time"

	"github.com/holdfast-go/holdfast/internal/contract"
	"github.com/holdfast-go/holdfast/internal/redis/wire"
	"github.com/holdfast-go/holdfast/store/clock"
)

// refreshEvery is how often a primary's record is rewritten, and a server that did not identify itself is asked again.
const refreshEvery = 10 * time.Minute

// guard is the [wire.Guard] of one address: it notices when another primary answers there, and refuses grants during
// its grace period.
type guard struct {
	s    *Store
	link wire.Link

	primary           atomic.Pointer[primary] // nil: none has been identified; replaced under failover.mu
	refusal           atomic.Pointer[contract.GraceError]
	unidentifiedUntil atomic.Int64 // a clock.Instant: until then the server is not asked who it is
	watch             watch
}

func (s *Store) newGuard(l wire.Link) wire.Guard { return &guard{s: s, link: l} }

// Admit implements [wire.Guard].
func (g *guard) Admit(cmd wire.Command) error {
	g.noteUse(cmd)
	refusal := g.refusal.Load()
	switch {
	case refusal == nil:
	case clock.Now() >= refusal.Until:
		g.refusal.CompareAndSwap(refusal, nil)
	case waitsForGrace(cmd.Args):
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

// Identify implements [wire.Guard].
func (g *guard) Identify(ctx context.Context, conn wire.Conn) error {
	if g.s.grace == 0 || clock.Now() < clock.Instant(g.unidentifiedUntil.Load()) {
		return nil
	}
	err := g.identify(ctx, conn)
	if errors.Is(err, errUnidentified) {
		g.unidentifiedUntil.Store(int64(clock.Now().Add(refreshEvery)))
		return nil
	}
	return err
}

func (g *guard) identify(ctx context.Context, conn wire.Conn) error {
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
	if p.sameAs(known) {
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
func (p *primary) supersedes(other *primary, conn wire.Conn) bool {
	return p != nil && (conn.Dialed() < p.foundAt || (other.sameAs(p.predecessor) && clock.Now().Sub(p.foundAt) < suspectFor))
}

// refresh keeps the record of a known primary from expiring. A grace period that others may have begun there is not
// for this Locker, which has seen no change.
func (g *guard) refresh(ctx context.Context, conn wire.Conn, known, p *primary) {
	_ = p.readRecord(ctx, conn, recordRequest{}) // it is tried again long before the record expires
	p.foundAt, p.promotion, p.predecessor = known.foundAt, known.promotion, known.predecessor
	if p.name == "" {
		p.name, p.sequence = known.name, known.sequence
	}
	g.primary.CompareAndSwap(known, p)
	g.watch.confirm(p.replication)
}

// predecessor returns the latest primary that p may have replaced, or nil. In a Cluster that had another address.
func (g *guard) predecessor(p *primary) (latest *primary) {
	g.s.mu.Lock()
	defer g.s.mu.Unlock()
	mayHaveMoved := g.s.traits.Inner == wire.Cluster && p.former != ""
	for _, other := range g.s.guards {
		known := other.primary.Load()
		related := other == g || (mayHaveMoved && known.id == p.former)
		if related && !p.sameAs(known) && (latest == nil || known.foundAt > latest.foundAt) {
			latest = known
		}
	}
	return latest
}

// adopt makes p the guard's primary, unless another connection has done so.
//
// Invariant: grants are refused and hand-overs distrusted before the Locker lists its locks, and the Locker accepts no
// grant afterwards that it had asked for before. So each lock is either restored, or was granted after the grace.
func (g *guard) adopt(conn wire.Conn, p, previous *primary) error {
	s := g.s
	s.mu.Lock()
	defer s.mu.Unlock()
	known := g.primary.Load()
	seenElsewhere := slices.ContainsFunc(s.guards, func(other *guard) bool { return p.sameAs(other.primary.Load()) })
	switch {
	case p.sameAs(known):
		return nil
	case known.supersedes(p, conn):
		return errFormerPrimary
	case known != nil:
		conn.DiscardOthers()
		p.predecessor = &primary{runID: known.runID, promotion: known.promotion}
	}
	p.foundAt = clock.Now()
	for _, other := range s.guards {
		p.replicatedUntil = max(p.replicatedUntil, other.watch.replicatedTo(p))
		if other != g && previous != nil && other.primary.Load() == previous {
			other.watch.retire()
		}
	}
	if p.graceOverAt != 0 {
		g.refusal.Store(&contract.GraceError{Server: p.addr, Until: p.graceOverAt})
	}
	if (previous != nil || p.graceOverAt != 0) && !seenElsewhere { // a Cluster client may have two Links to one member
		s.Queue.DistrustBefore(max(p.foundAt, p.graceOverAt))
		s.beginRestoration(p, g.link)
	}
	g.watch.begin(p.replication, known == nil && s.traits.MayHaveSentinels)
	g.primary.Store(p) // last: other connections skip all this once they find it
	if known == nil {
		s.guards = append(slices.DeleteFunc(s.guards, (*guard).isObsolete), g)
	}
	return nil
}

// isObsolete reports whether a guard's server has left its Cluster or Ring, and no successor can need what it knows.
func (g *guard) isObsolete() bool {
	return g.link.Gone() && clock.Now().Sub(g.primary.Load().readAt) > recordTTL
}
