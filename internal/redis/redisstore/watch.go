package redisstore

import (
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/holdfast-go/holdfast/internal/redis/clients"
	"github.com/holdfast-go/holdfast/internal/refusal"
	"github.com/holdfast-go/holdfast/store/clock"
)

// A holder must reach a new primary within the grace, but may have nothing to send for much longer. And a primary that
// Sentinels have replaced goes on replying as before. So a guard checks its server while there is something to restore.

const (
	maxCheckEvery = time.Second

	// busyCheckEvery is for a server without replicas that answers other commands: only a restart can replace it, which
	// those commands notice.
	busyCheckEvery = 5 * time.Second

	// A promotion takes a replica from the old primary at once. For suspectFor after that the checks use new connections,
	// which lead to whichever server is now called the primary. So do those of a Sentinel client for its first
	// newcomerFor, because it may have come just after the promotion.
	suspectFor  = 12 * time.Second
	newcomerFor = 3 * time.Second

	checkLimit = 5 * time.Second

	// maxOutage is how long a Locker without locks waits for a new primary to repeat its releases on.
	maxOutage = 2 * time.Minute
)

// watch is the state of a guard's checks. They run on a timer, which is set while running is.
type watch struct {
	used    atomic.Bool // a command has been sent since the last tick
	running atomic.Bool

	mu           sync.Mutex
	usedAt       clock.Instant
	confirmedAt  clock.Instant // the primary has identified itself
	checkedAt    clock.Instant // a check has begun
	suspectUntil clock.Instant
	replicas     int
	history      []replication // replies of the primary over the last journalTime, the latest last
	failing      bool          // the latest check has not succeeded yet
	replaced     bool          // another member of the Cluster has taken over
}

// begin notes a new primary.
func (w *watch) begin(r replication, newcomer bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	now := clock.Now()
	w.history, w.replicas, w.confirmedAt, w.failing, w.suspectUntil = []replication{r}, r.replicas, now, false, 0
	if newcomer {
		w.suspectUntil = now.Add(newcomerFor)
	}
}

// confirm notes that the known primary has replied.
func (w *watch) confirm(r replication) {
	w.mu.Lock()
	defer w.mu.Unlock()
	now := clock.Now()
	if r.replicas < w.replicas {
		w.suspectUntil = now.Add(suspectFor)
	}
	w.replicas, w.confirmedAt, w.failing = r.replicas, now, false
	w.history = slices.DeleteFunc(w.history, func(old replication) bool { return now.Sub(old.askedAt) > journalTime })
	if n := len(w.history); n == 0 || r.askedAt.Sub(w.history[n-1].askedAt) >= maxCheckEvery/4 {
		w.history = append(w.history, r)
	}
}

// replicatedTo returns the latest moment until which p is known to have all writes of this primary, or 0.
func (w *watch) replicatedTo(p *primary) clock.Instant {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, r := range slices.Backward(w.history) {
		if r.id == p.former && r.offset < p.formerOffset {
			return r.askedAt
		}
	}
	return 0
}

func (s *Store) checkEvery() time.Duration { return min(maxCheckEvery, max(s.grace/3, restorePause)) }

// noteUse starts the checks, unless they run or the server is not known.
func (g *guard) noteUse() {
	w := &g.watch
	if !w.used.Load() {
		w.used.Store(true)
	}
	if !w.running.Load() && g.primary.Load() != nil && g.s.ctx.Err() == nil && w.running.CompareAndSwap(false, true) {
		g.s.watching.Add(1)
		time.AfterFunc(g.s.checkEvery()/2, g.tick)
	}
}

// tick runs twice in the interval of the checks, and makes one if it is due.
func (g *guard) tick() {
	s := g.s
	s.group.Add()
	defer s.group.Done()
	due, fresh, goesOn := g.plan()
	if !goesOn {
		g.stopChecks()
		return
	}
	time.AfterFunc(s.checkEvery()/2, g.tick)
	s.trimJournal()
	if due {
		g.check(fresh)
	}
}

// plan reports whether a check is due, whether it needs a new connection, and whether there will be more.
func (g *guard) plan() (due, fresh, goesOn bool) {
	w, now, every := &g.watch, clock.Now(), g.s.checkEvery()
	w.mu.Lock()
	defer w.mu.Unlock()
	busy := w.used.Swap(false)
	if busy {
		w.usedAt = now
	}
	needed := g.s.holding.Load() || (w.confirmedAt.Sub(w.usedAt) < journalTime && now.Sub(w.usedAt) < maxOutage)
	if w.replaced || !needed || g.s.ctx.Err() != nil || now < clock.Instant(g.anonymousUntil.Load()) {
		w.replaced, w.failing = false, false
		return false, false, false
	}
	if busy && w.replicas == 0 {
		every = busyCheckEvery
	}
	fresh = w.failing || (now < w.suspectUntil && g.s.hasOnePrimary())
	if due = fresh || now.Sub(max(w.checkedAt, w.confirmedAt)) >= every-g.s.checkEvery()/4; due {
		w.checkedAt, w.failing = now, true
	}
	return due, fresh, true
}

// stopChecks also closes the connections: without checks, their server might change unnoticed.
func (g *guard) stopChecks() {
	if clock.Now() >= clock.Instant(g.anonymousUntil.Load()) {
		g.link.Disconnect()
	}
	if g.s.watching.Add(-1) == 0 {
		g.s.journal.forgetBefore(clock.Now().Add(-g.s.checkEvery()))
	}
	g.watch.running.Store(false)
	if g.watch.used.Load() {
		g.noteUse()
	}
}

// check identifies the server again. In a Cluster, it looks for the successor of one that has failed.
func (g *guard) check(failed bool) {
	ctx, cancel := context.WithTimeout(g.s.ctx, checkLimit)
	defer cancel()
	if failed && g.s.innerKind == clients.Cluster && g.primary.Load().recordKey != "" {
		g.s.group.Start(g.findSuccessor) // ends within checkLimit
	}
	err := refusal.Contain(func() error { return g.link.Check(ctx, failed) })
	switch {
	case errors.Is(err, redis.ErrClosed):
		g.watch.retire()
	case err != nil:
		g.s.Client.Reload()
	}
}

// findSuccessor identifies the member of the Cluster that now has this one's hash slots, if that is another.
func (g *guard) findSuccessor() {
	ctx, cancel := context.WithTimeout(g.s.ctx, checkLimit)
	defer cancel()
	g.s.Client.Reload()
	_ = refusal.Contain(func() error { // the next tick tries again
		successor, err := g.s.router.LinkFor(ctx, g.primary.Load().recordKey)
		if err == nil && successor != g.link && successor.Check(ctx, false) == nil {
			g.watch.retire()
		}
		return err
	})
}

// retire ends the checks, until the next command.
func (w *watch) retire() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.replaced = true
}

// trimJournal forgets the writes that every server has outlived by journalTime. During an outage they do not age.
func (s *Store) trimJournal() {
	confirmed := clock.Now()
	s.mu.Lock()
	for _, g := range s.guards {
		if w := &g.watch; w.running.Load() {
			w.mu.Lock()
			confirmed = min(confirmed, w.confirmedAt)
			w.mu.Unlock()
		}
	}
	s.mu.Unlock()
	s.journal.forgetBefore(confirmed.Add(-journalTime))
}
