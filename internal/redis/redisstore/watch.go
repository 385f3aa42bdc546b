package redisstore

import (
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/holdfast-go/holdfast/internal/redis/wire"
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

	// maxOutage is how long a server is checked that neither replies nor is sent anything else.
	maxOutage = 2 * time.Minute
)

// watch is the state of a guard's checks. Their timer is armed while running is true.
type watch struct {
	used    atomic.Bool            // a command has been sent since the timer last fired
	key     atomic.Pointer[string] // of such a command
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

// noteUse is called for each command.
func (g *guard) noteUse(cmd wire.Command) {
	if w := &g.watch; !w.used.Load() {
		if key := cmd.FirstKey(); key != "" && cmd.Name() != "pttl" { // not that of findSuccessor
			w.key.Store(&key)
		}
		w.used.Store(true)
	}
	g.startChecks()
}

// startChecks does nothing if they run, or the server is not known.
func (g *guard) startChecks() {
	w := &g.watch
	if !w.running.Load() && g.primary.Load() != nil && g.s.ctx.Err() == nil && w.running.CompareAndSwap(false, true) {
		g.s.watching.Add(1)
		time.AfterFunc(g.s.checkEvery()/2, g.onTimer)
	}
}

// step is what a guard does when its timer fires.
type step uint8

const (
	stepStop step = iota
	stepSkip
	stepCheck
	stepCheckOnNewConn
)

// onTimer runs twice in the interval of the checks, and makes one if it is due.
func (g *guard) onTimer() {
	s := g.s
	s.group.Add()
	defer s.group.Done()
	next := g.nextStep()
	if next == stepStop {
		g.stopChecks()
		return
	}
	time.AfterFunc(s.checkEvery()/2, g.onTimer)
	s.trimJournal()
	if next != stepSkip {
		g.check(next == stepCheckOnNewConn)
	}
}

// nextStep decides what is due. A check counts as failing from now until the primary replies.
func (g *guard) nextStep() step {
	w, now, every := &g.watch, clock.Now(), g.s.checkEvery()
	w.mu.Lock()
	defer w.mu.Unlock()
	busy := w.used.Swap(false)
	if busy {
		w.usedAt = now
	}
	wanted := g.s.holding.Load() || w.confirmedAt.Sub(w.usedAt) < journalTime
	hopeless := now.Sub(max(w.usedAt, w.confirmedAt)) >= maxOutage || now < clock.Instant(g.unidentifiedUntil.Load())
	if !wanted || hopeless || w.replaced || g.s.ctx.Err() != nil {
		w.replaced, w.failing = false, false
		return stepStop
	}
	if busy && w.replicas == 0 {
		every = busyCheckEvery
	}
	next := stepCheck
	switch {
	case w.failing, now < w.suspectUntil && g.s.hasOnePrimary():
		next = stepCheckOnNewConn
	case now.Sub(max(w.checkedAt, w.confirmedAt)) < every-g.s.checkEvery()/4:
		return stepSkip
	}
	w.checkedAt, w.failing = now, true
	return next
}

// stopChecks also resets the connections: without checks, their server might change unnoticed.
func (g *guard) stopChecks() {
	if clock.Now() >= clock.Instant(g.unidentifiedUntil.Load()) {
		g.link.Reset()
	}
	if g.s.watching.Add(-1) == 0 {
		g.s.journal.forgetBefore(clock.Now().Add(-g.s.checkEvery()))
	}
	g.watch.running.Store(false)
	if g.watch.used.Load() {
		g.startChecks()
	}
}

// check identifies the server again. In a Cluster, it looks for the successor of one that has failed.
func (g *guard) check(fresh bool) {
	ctx, cancel := context.WithTimeout(g.s.ctx, checkLimit)
	defer cancel()
	if fresh && g.s.traits.Inner == wire.Cluster {
		for _, key := range [...]*string{g.watch.key.Load(), &g.primary.Load().recordKey} { // either may have moved away before
			if key != nil && *key != "" {
				g.s.group.Start(func() { g.findSuccessor(*key) }) // ends within a second
			}
		}
	}
	err := refusal.Contain(func() error { return g.link.Check(ctx, fresh) })
	switch {
	case errors.Is(g.s.grade(err), refusal.ErrClosed):
		g.watch.retire()
	case err != nil:
		g.s.client.Reload()
	}
}

// findSuccessor sends a command for a key of this member of the Cluster. If it ends up at another, that one is identified on
// the way, and adopt retires these checks.
func (g *guard) findSuccessor(key string) {
	ctx, cancel := context.WithTimeout(g.s.ctx, maxCheckEvery)
	defer cancel()
	_ = refusal.Contain(func() error { // the next check tries again
		return g.s.ordinary.Send(ctx, wire.New("pttl", key)).Err
	})
}

// retire ends the checks, until the next command.
func (w *watch) retire() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.replaced = w.running.Load()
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
