package redlock

import (
	"slices"
	"time"

	"github.com/holdfast-go/holdfast/internal/quorum"
	"github.com/holdfast-go/holdfast/store/clock"
)

// A repair's first pause is at least minRepairPause, and each is twice as long as the one before.
const (
	minRepairPause = 5 * time.Millisecond
	repairTries    = 8

	// skippedTries are left out for a lock from the queue, whose missing votes are mostly on their way.
	skippedTries = 4
)

// repair restores a new lock on the instances that have refused it. Mostly a rival of the same moment was first there, and
// is about to give up. Until then one crash could lose the lock, and the first renewal is far off.
type repair struct {
	start clock.Instant // of the acquisition or Extend
	ttl   time.Duration // 0: the lock is not granted yet, or its lease has been changed or ended
	tries int
	timer *time.Timer // of the next try; nil: none
}

// granted notes that a quorum has agreed to the lease that was asked for at start.
func (h *hold) granted(start clock.Instant, ttl time.Duration) {
	h.won.Store(true)
	h.mu.Lock()
	defer h.mu.Unlock()
	h.repair = repair{start: start, ttl: ttl}
	if h.queued() {
		h.repair.tries = skippedTries
	}
	h.planRepair()
}

// planRepair schedules the next try, if one is needed. h.mu is held here and in all functions below.
func (h *hold) planRepair() {
	r := &h.repair
	needed := r.ttl > 0 && slices.ContainsFunc(h.instances, func(p instanceState) bool { return p.refused })
	if !needed || r.timer != nil || r.tries == repairTries || h.s.open.Err() != nil {
		return
	}
	r.timer = h.s.after(max(minRepairPause, h.s.roundTrips(1, 2))<<r.tries, func() {
		h.mu.Lock()
		defer h.mu.Unlock()
		r.timer = nil
		passed := clock.Now().Sub(r.start)
		for i := range h.instances {
			if p := &h.instances[i]; r.ttl > 0 && p.refused && p.Heals(passed, r.ttl) {
				h.restore(i, r.ttl-passed)
			}
		}
	})
	r.tries++
}

func (h *hold) endRepair() {
	h.s.stop(h.repair.timer)
	h.repair = repair{}
}

// restore gives the lock to instance i.
func (h *hold) restore(i int, ttl time.Duration) {
	h.restores++
	p := &h.instances[i]
	p.Busy, p.refused, p.lastRestore = true, false, h.restores
	h.lasts(ttl)
	h.s.nodes[i].enqueue(h.request(opRestore, ttl, h))
}

// dropStaleRefusals turns the refusals in a closed ballot into faults where the lock has been restored since the ballot
// began. Otherwise refusals of different moments could add up to the loss of a lock that a majority has always had.
func (h *hold) dropStaleRefusals(b *ballot) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for i := range h.instances {
		if b.answers[i].vote == quorum.No && h.instances[i].lastRestore > b.restores {
			b.answers[i] = answer{vote: quorum.Fault, err: errRestored}
			b.count.No--
			b.count.Faults++
		}
	}
}
