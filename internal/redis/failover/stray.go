package failover

import (
	"context"
	"time"

	"github.com/holdfast-go/holdfast/internal/redis/wire"
	"github.com/holdfast-go/holdfast/store/clock"
)

// An address can lead to two primaries by turns: a balancer that asks for the role also sends connections to a former
// primary that has returned, until Sentinel demotes it. So a guard leaves a primary that replies only for a server that was
// promoted in its place, or once all new connections have led elsewhere for a time.

// supersedes reports whether another primary, which conn leads to, must not take the place of p: conn is older than p, or
// it is the one that p has just replaced. Sentinels and names can point back for a moment. If they go on doing so, the
// failover was called off. p may be nil.
func (p *primary) supersedes(other *primary, conn connState, now clock.Instant) bool {
	if p == nil {
		return false
	}
	overtaken := conn.dialed < p.foundAt && !conn.identified
	pointsBack := other.sameAs(p.predecessor) && p.hasJustTakenOver(now)
	return overtaken || pointsBack
}

// isStray reports whether the guard stays with the known primary, although conn leads to another.
func (g *guard) isStray(ctx context.Context, conn wire.Conn, known, other *primary) bool {
	if known.supersedes(other, describeConn(conn), clock.Now()) {
		return true
	}
	ctx, cancel := context.WithTimeout(ctx, troubleEvery)
	defer cancel()
	switch {
	case other.promotedFrom(known):
		return false
	case g.t.poolMayStray():
		return g.isStrayInPool(ctx, known, other)
	case conn.WasIdentified():
		// A proxy has moved this very connection.
		return false
	}
	moved := g.noteStray(known, other)
	if moved {
		return false
	}
	// Stay for as long as the known primary replies on another connection.
	id := primaryID(conn.QuerySibling(ctx, wire.New("info", "replication")))
	if id == "" {
		return g.hasReturnedBeside(ctx, known, other)
	}
	return id == known.id
}

// isStrayInPool is isStray for a connection of unknown age. Only a new one shows where the address leads now.
func (g *guard) isStrayInPool(ctx context.Context, known, other *primary) bool {
	id := g.idOnNewConn(ctx)
	switch id {
	case "":
		return other.sameAs(known.predecessor)
	case other.id:
		return g.hasReturnedBeside(ctx, known, other)
	}
	return true
}

// hasReturnedBeside reports whether other may be a former primary, and the address still leads to the known one too.
func (g *guard) hasReturnedBeside(ctx context.Context, known, other *primary) bool {
	return known.mayHaveReplaced(other, clock.Now()) && g.stillLeadsTo(ctx, known)
}

// stillLeadsTo reports whether one of a few new connections leads to p.
func (g *guard) stillLeadsTo(ctx context.Context, p *primary) (found bool) {
	for tries := 4; tries > 0 && !found; tries-- {
		found = g.idOnNewConn(ctx) == p.id
	}
	return found
}

// idOnNewConn returns the replication ID of the primary that a new connection leads to, or "".
func (g *guard) idOnNewConn(ctx context.Context) (id string) {
	_ = g.link.WithNewConn(ctx, func(conn wire.Sender, _ bool) error { // an error leaves id empty
		id = primaryID(conn.Send(ctx, wire.New("info", "replication")))
		return nil
	})
	return id
}

// primaryID returns the replication ID in a primary's reply to INFO, or "".
func primaryID(info wire.Reply) string {
	r, _ := parseReplication(info.Text(), 0) // that of a replica has none
	return r.id
}

// noteStray notes that a new connection has led to another primary. It reports whether that is reason enough to leave the
// known one, even if this is healthy.
func (g *guard) noteStray(known, other *primary) bool {
	w, now := &g.watch, clock.Now()
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.strayingSince == 0 {
		w.strayingSince = now
	}
	return now.Sub(w.strayingSince) >= g.t.switchDelay(known, other, g.t.Overdue(now), now)
}

// switchDelay returns for how long all new connections must lead to another primary before the known one is left.
func (t timing) switchDelay(known, other *primary, overdue bool, now clock.Instant) time.Duration {
	switch {
	case other.promotedFrom(known):
		return 0
	case known.mayHaveReplaced(other, now):
		return demotionTime
	case other.wasPromoted() && known.hasJustStarted(now):
		// The other was promoted while the known one was down.
		return 0
	case overdue:
		// The Locker may have missed any number of changes.
		return 0
	case !other.wasPromoted() && known.hasJustTakenOver(now):
		// The other may be even older than the primary that the Locker has just left.
		return demotionTime
	}
	return t.checkEvery()
}

// mayHaveReplaced reports whether p was promoted in place of another server, which may have restarted since.
func (p *primary) mayHaveReplaced(other *primary, now clock.Instant) bool {
	if p.promotedFrom(other) {
		return true
	}
	restarted := other.hasJustStarted(now) && other.startedAt() > p.startedAt()
	return p.wasPromoted() && restarted
}

// hasJustTakenOver reports whether the primary that the Locker has left for p may still accept writes.
func (p *primary) hasJustTakenOver(now clock.Instant) bool {
	return p.predecessor != nil && now.Sub(p.foundAt) < demotionTime
}

// hasJustStarted reports whether Sentinels may not have noticed the server yet.
func (p *primary) hasJustStarted(now clock.Instant) bool {
	return now.Sub(p.startedAt()) < 3*demotionTime
}

// startedAt is exact to a second.
func (p *primary) startedAt() clock.Instant { return p.askedAt.Add(-p.uptime) }

// endStraying notes that a new connection has led to the known primary.
func (w *watch) endStraying() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.strayingSince = 0
}
