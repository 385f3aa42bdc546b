package failover

import (
	"context"

	"github.com/holdfast-go/holdfast/internal/redis/wire"
	"github.com/holdfast-go/holdfast/store/clock"
)

// This file feeds the estimate of estimate.go, and passes it on to the Router.

// resetEstimate takes in the first count of a primary.
func (g *guard) resetEstimate(p *primary) {
	w := &g.watch
	w.mu.Lock()
	defer w.mu.Unlock()
	w.estimate.reset(g.t.timing, g.t.client, headcount{p.clients, p.askedAt}, p.uptime, g.link.Fleet().Size)
	g.link.SetFleet(w.estimate.fleet(g.t.timing))
}

// countIfDue asks the known primary for its clients, as a part of a check.
func (g *guard) countIfDue(ctx context.Context, conn wire.Conn, known *primary) {
	t, w, now := g.t, &g.watch, clock.Now()
	// A command may be waiting for any other identification.
	if w.inFlight.Load() == 0 || describeConn(conn).isNew() {
		return
	}
	w.mu.Lock()
	due, idle := w.estimate.isDue(t.timing, now), now.Sub(w.usedAt) >= t.redialPeriod()/2
	w.mu.Unlock()
	// A Locker that has nothing to do need not find out yet whether its small fleet has grown.
	canWait := idle && !t.router.Holding.Load() && g.link.Fleet().IsSmall()
	if !due || canWait {
		return
	}
	info, err := query(ctx, conn, "info")
	// The next check tries again.
	if err != nil || wire.InfoField(info, "run_id") != known.runID {
		return
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	// Another check may have counted meanwhile, or found a new primary.
	if w.estimate.isDue(t.timing, now) {
		w.estimate.update(t.timing, t.client, headcount{wire.ParseClientCounts(info), now}, w.troubledAt)
		g.link.SetFleet(w.estimate.fleet(t.timing))
	}
}
