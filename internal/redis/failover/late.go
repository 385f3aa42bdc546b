package failover

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/holdfast-go/holdfast/internal/contract"
	"github.com/holdfast-go/holdfast/internal/redis/wire"
	"github.com/holdfast-go/holdfast/store"
	"github.com/holdfast-go/holdfast/store/clock"
)

// This file applies the decisions of fleet.go: it counts the fleet, lets a check wait for its turn to dial, and gives up the
// locks for which that may take too long.

// errFleetIsLate explains a lost lock.
var errFleetIsLate = errors.New("Redis may have a new primary, and so many clients are connecting that the Locker cannot find out within the grace period (see WithGrace)") //nolint:revive,staticcheck // a name

// restartCount takes in the first count of a primary.
func (g *guard) restartCount(p *primary) {
	w := &g.watch
	w.mu.Lock()
	defer w.mu.Unlock()
	w.estimate.restart(headcount{p.clients, p.askedAt}, g.link.Fleet().Size)
	g.link.SetFleet(w.estimate.fleet(g.t.timing, g.t.client))
}

// countIfDue asks the known primary for its clients, as a part of a check.
func (g *guard) countIfDue(ctx context.Context, conn wire.Conn, known *primary) {
	t, w, now := g.t, &g.watch, clock.Now()
	// A command may be waiting for any other identification.
	if w.inFlight.Load() == 0 || describeConn(conn).isNew() {
		return
	}
	w.mu.Lock()
	due := w.estimate.isDue(t.timing, t.client, now)
	w.mu.Unlock()
	if !due {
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
	if w.estimate.isDue(t.timing, t.client, now) {
		w.estimate.update(t.timing, t.client, headcount{wire.ParseClientCounts(info), now}, w.troubledAt)
		g.link.SetFleet(w.estimate.fleet(t.timing, t.client))
	}
}

func (g *guard) search() *search {
	w := &g.watch
	w.mu.Lock()
	defer w.mu.Unlock()
	return &search{
		watchState: w.watchState, timing: g.t.timing, fleet: g.link.Fleet(),
		trustedAt: clock.Instant(g.trustedAt.Load()), now: clock.Now(),
	}
}

// takeTurn reports whether a check that began at began may dial, and notes that.
func (g *guard) takeTurn(began clock.Instant) bool {
	defer g.watchDeadline()
	s := g.search()
	allowed := g.link.MayDial(wire.Optional) || (g.holderMayDial(s) && len(g.locksAtRisk(s, g.t.grace)) > 0)

	w := &g.watch
	w.mu.Lock()
	defer w.mu.Unlock()
	if allowed {
		w.dialedBeforeAt, w.dialedAt = w.dialedAt, began
		// Trouble ends for all Lockers at the same time, and their regular dials must not stay in step afterwards.
		if s.fleet.IsLarge() && began.Sub(w.troubledAt) < s.checkEvery() {
			w.redialedAt = began.Add(-rand.N(s.redialEvery()))
		}
		return true
	}
	if w.dialedAt <= s.clearAt() {
		w.delayedAt = began
	}
	// The regular dial stays due.
	w.redialedAt = min(w.redialedAt, w.dialedAt)
	return false
}

// holderMayDial reports whether a Locker may dial out of turn if it has a lock at risk.
func (g *guard) holderMayDial(s *search) bool {
	c := g.t.client
	// A member of a Cluster that has been replaced says so on the open connection.
	if c.cluster && s.health == healthy {
		return false
	}
	// Behind a balancer, it may take several dials to find the successor.
	mayNeedSeveral := s.strayingSince != 0 || (c.oneAddress && s.replicaLeftWithin(2*s.grace, s.now))
	return s.dialIsOverdue() || (mayNeedSeveral && g.link.MayDial(wire.Urgent))
}

// locksAtRisk returns the held locks that a successor of the primary may lack, now or within a time.
func (g *guard) locksAtRisk(s *search, within time.Duration) []contract.HeldLock {
	if !g.t.router.Holding.Load() {
		return nil
	}
	g.deposed.mu.Lock()
	replicatedAt := g.deposed.replicatedAt
	g.deposed.mu.Unlock()
	if s.mayHaveRestarted() {
		replicatedAt = 0
	}
	return g.unreplicated(g.t.store.Locks(), replicatedAt, s.now.Add(within))
}

// unreplicated returns those of locks that belong to the guard's server, and that a replica with all writes until
// replicatedAt may lack by a moment.
func (g *guard) unreplicated(locks []contract.HeldLock, replicatedAt, by clock.Instant) []contract.HeldLock {
	return slices.DeleteFunc(locks, func(lock contract.HeldLock) bool {
		h, live := lock.Holding()
		return !live || isReplicated(h, h.Since, replicatedAt, by) || !g.t.isOn(h.Key, g.link)
	})
}

// timeLeft returns how long it is until the deadline of the search. It reports false if there is none.
func (g *guard) timeLeft(s *search) (time.Duration, bool) {
	// Other clients do not find a successor by these dials.
	if g.t.only.Load() != g || g.isUnidentified(s.now) {
		return 0, false
	}
	deadline, ok := s.deadline()
	return deadline.Sub(s.now), ok
}

// watchDeadline gives up the locks at risk if the deadline of the search has come. If that comes before the guard's timer fires
// again, it runs once more then.
func (g *guard) watchDeadline() {
	t := g.t
	if !g.link.Fleet().IsLarge() || t.ctx.Err() != nil {
		return
	}
	s := g.search()
	left, hasDeadline := g.timeLeft(s)
	g.mayRefuseGrants.Store(hasDeadline || s.waitsForTurn())
	switch {
	case !hasDeadline, left > t.timerEvery():
	case left > 0:
		time.AfterFunc(left, g.watchDeadline)
	default:
		g.warnOfFleet(s)
		for _, lock := range g.locksAtRisk(s, 2*t.timerEvery()) {
			lock.Lose(&store.LostError{Reason: store.LostExpired, Err: errFleetIsLate})
		}
	}
}

// refusesGrants reports whether a request for a lock must wait for a dial. The lock would probably be lost at the deadline
// of the search, or be given back because the checks are overdue.
func (g *guard) refusesGrants() bool {
	s := g.search()
	left, hasDeadline := g.timeLeft(s)
	return (hasDeadline && left <= g.t.checkEvery()) || (s.waitsForTurn() && g.t.Overdue(s.now))
}

// warnOfFleet logs once that the grace period is too short for the fleet, if it is.
func (g *guard) warnOfFleet(s *search) {
	t := g.t
	if t.warn == nil || !s.isTooLarge(s.fleet) || t.warnedOfFleet.Swap(true) {
		return
	}
	// Leave room for an error of the estimate.
	enough := (time.Duration(s.fleet.Size) * gracePerLocker * 3 / 2).Truncate(time.Second) + time.Second
	t.warn(fmt.Sprintf("about %d processes use this Redis, too many to reach a new primary within the grace period of %v, so "+
		"calls wait and recent locks may be lost: raise WithGrace to %v in all of them, see docs/hosting.md#many-processes-on-one-redis",
		s.fleet.Size, t.grace, enough))
}
