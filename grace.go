package holdfast

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"slices"
	"time"

	"github.com/holdfast-go/holdfast/internal/bound"
	"github.com/holdfast-go/holdfast/internal/contract"
	"github.com/holdfast-go/holdfast/internal/fault"
	"github.com/holdfast-go/holdfast/internal/settle"
	"github.com/holdfast-go/holdfast/store/clock"
)

// This file is the Locker's part when one Redis has a new primary. The protocol is in package failover.

// PrimaryChange describes what a failover or a restart of Redis has meant for a Locker, see [WithGrace].
type PrimaryChange struct {
	Locker *Locker

	// Server is the address of the new primary. After Sentinel has replaced a frozen primary, it can be the address of the
	// frozen server instead, so ask the Sentinels before you act on it.
	Server string

	Grace time.Duration // what was left of its grace period when the Locker got there; 0: it had ended, or there was none
	Kept  int           // locks of this Locker that go on there
	Lost  int           // locks that do not; their holders have been notified
}

// ProtectionChange reports that a Locker's protection against failovers or eviction has turned out to be off, or is on
// again. The Locker also logs a warning that says how to fix the cause.
type ProtectionChange struct {
	Locker *Locker
	Cause  string // "info", "record", "identity", "client" or "eviction", see docs/failures.md
	Off    bool   // false: the cause is gone, or the Locker is closed
}

// gapChanged notifies the observers, and the log if the cause is new.
func (l *Locker) gapChanged(cause, text string, open bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	wasOpen, logged := l.gaps[cause]
	if open == wasOpen || (open && l.open.Err() != nil) {
		return
	}
	l.gaps[cause] = open
	l.notify.Add(func() {
		if !logged {
			l.warnOfClient(text)
		}
		for _, o := range l.config.observers {
			if o.ProtectionChanged != nil {
				l.config.guard("", func() { o.ProtectionChanged(ProtectionChange{l, cause, open}) })
			}
		}
	})
}

// closeGaps tells the observers that a closed Locker has no gaps.
func (l *Locker) closeGaps() {
	l.mu.Lock()
	causes := slices.Collect(maps.Keys(l.gaps))
	l.mu.Unlock()
	for _, cause := range causes {
		l.gapChanged(cause, "", false)
	}
}

// primaryChanged returns the live locks, for the store to restore. Grants requested before this call are rejected.
func (l *Locker) primaryChanged() []contract.HeldLock {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.primaryChanges.Add(1)
	l.primaryChangedAt = clock.Now()
	return l.listLocks()
}

// liveLocks returns the live locks.
func (l *Locker) liveLocks() []contract.HeldLock {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.listLocks()
}

// listLocks returns the live locks; l.mu is held.
func (l *Locker) listLocks() []contract.HeldLock {
	held := make([]contract.HeldLock, l.watch.expiries.Len())
	for i, k := range l.watch.expiries.All() {
		held[i] = (*heldLock)(k)
	}
	return held
}

// locksRestored notifies the log and the observers.
func (l *Locker) locksRestored(c contract.PrimaryChange) {
	cfg, e := l.config, PrimaryChange{Locker: l, Server: c.Server, Grace: c.Grace, Kept: c.Kept, Lost: c.Lost}
	l.notify.Add(func() {
		cfg.guard("", func() {
			cfg.log().LogAttrs(context.Background(), slog.LevelWarn,
				"holdfast: Redis has a new primary, after a failover or a restart; new locks must wait until the grace period ends. "+
					"The counts cover the locks that were still held; locks that expired during the outage are not counted",
				slog.String("server", e.Server), slog.Duration("grace", e.Grace.Round(time.Millisecond)), slog.Int("kept", e.Kept), slog.Int("lost", e.Lost))
		})
		for _, o := range cfg.observers {
			if o.PrimaryChanged != nil {
				cfg.guard("", func() { o.PrimaryChanged(e) })
			}
		}
	})
}

// awaitGrace reports whether to retry an attempt that has failed with err because of a new primary. It first waits for the
// grace period, at most until end.
func (a *acquisition) awaitGrace(err error, end clock.Instant) bool {
	until, inGrace := contract.GraceEnd(err)
	if !inGrace && (!errors.Is(err, contract.ErrPrimaryChanged) || fault.IsFinal(err)) {
		return false
	}
	if grace, _ := errors.AsType[*contract.GraceError](err); inGrace && grace.Unseen && a.end != 0 && until < end {
		a.end = max(a.end, until.Add(contract.BriefAttempt)) // a call without a wait would get the lock
	}
	ctx, _, done := a.waitContext()
	defer done()
	return bound.Sleep(ctx, max(min(until, end).Sub(clock.Now()), 0)) && clock.Now() < end
}

// leastLeft is what is left of the validity when a renewal is due; l.mu is held.
func (k *Lock) leastLeft() time.Duration { return k.config.Validity(k.ttl) - k.renewEvery() }

// ebb returns the lock's [contract.Ebb] until now; l.mu is held.
func (k *Lock) ebb(now clock.Instant) contract.Ebb {
	ebb, left := k.extraForRead().ebb, k.validUntil().Sub(now)
	if left >= k.leastLeft()-k.config.MarginOf(k.ttl) { // the lease is longer than the validity by that
		return ebb
	}
	if ebb.Until != 0 {
		left = min(left, ebb.Left)
	}
	return contract.Ebb{Left: left, Until: now}
}

// noteRenewal keeps what a failover must know of a renewal or Extend that is about to move the validity; l.mu is held.
func (k *Lock) noteRenewal(sent clock.Instant) {
	if ebb := k.ebb(clock.Early()); ebb.Until != 0 {
		k.extraForWrite().ebb = ebb
	}
	if k.unconfirmed() {
		k.extraForWrite().confirmedAt = sent
	}
}

// sawFailover reports whether the Locker has found a new or a deposed primary since the grant; l.mu is held.
func (k *Lock) sawFailover() bool { return k.since <= k.l.primaryChangedAt }

// unconfirmed reports whether there is a new primary that may never have had the lock; l.mu is held.
func (k *Lock) unconfirmed() bool {
	return k.sawFailover() && k.extraForRead().confirmedAt < k.l.primaryChangedAt
}

// heldLock is a Lock as a [contract.HeldLock].
type heldLock Lock

func (h *heldLock) Holding() (contract.Holding, bool) {
	k, cfg := (*Lock)(h), h.config
	k.l.mu.Lock()
	defer k.l.mu.Unlock()
	left := k.validUntil().Sub(clock.Now())
	if k.stage != live || left <= 0 {
		return contract.Holding{}, false
	}
	holding := contract.Holding{
		Lease: k.lease(), Slots: k.Slots(), CounterExpires: cfg.counterExpires, Since: k.since, Restorable: !cfg.withoutQueue && !k.broken,
		LeastLeft: k.leastLeft(), Ebb: k.ebb(clock.Now()),
	}
	switch {
	case k.extraForRead().extending: // the former primary may yet confirm it
		holding.Lease = k.longestLease()
	case cfg.noRenewal:
		holding.TTL = left + k.ttl - cfg.Validity(k.ttl)
	}
	sharing := holding.Shared && !cfg.kind.Shared && k.membership().claim.Token == 0 // it has no readers' token yet
	if cfg.fencing && !sharing {
		holding.Token = k.Token()
	}
	return holding, true
}

func (h *heldLock) Restored(confirmed bool) {
	k, l := (*Lock)(h), h.l
	l.mu.Lock()
	isLive := k.stage == live
	switch {
	case isLive && confirmed:
		k.extraForWrite().confirmedAt = clock.Now()
		l.renewBy(k, clock.Now()) // its validity may be nearly used up
		l.wakeWatchdog()
	case k.stage != gone:
		k.attemptMayRun = true // so that a release checks again
	case k.loss.Load() != nil:
		l.settleLost(k)
	default:
		l.settler.Add(settle.Entry{Lease: k.longestLease(), KeepUntil: k.keepUntil()})
	}
	l.mu.Unlock()
	if isLive && confirmed && k.config.noRenewal && k.config.description != "" { // else the renewal writes them
		l.writeLabels(k)
	}
}

func (h *heldLock) Lose(lost *LostError) { _ = h.l.loseIfLive((*Lock)(h), lost) }

func (h *heldLock) WasReleased() bool {
	k, l := (*Lock)(h), h.l
	l.mu.Lock()
	defer l.mu.Unlock()
	if k.loss.Load() != nil {
		return false
	}
	for k.release.progress.inFlight() {
		l.changed.Wait()
	}
	hasResult := k.release.progress == releaseDone || k.release.found == foundOurs
	return hasResult && !k.extraForRead().missingAtRelease
}

// releasedBeforeRestored reports whether a release has found its lock missing only because a new primary has not got it
// yet. That primary has granted nothing, so nobody else has had the lock. l.mu is held.
func (k *Lock) releasedBeforeRestored(lost *LostError) bool {
	return errors.Is(lost.Err, contract.ErrNotRestored) && !k.config.withoutQueue && !k.broken && clock.Now() < k.validUntil()
}

// lossInDoubt returns the lock's loss if its primary may have been replaced, and otherwise nil. A former primary can still
// have the key after the new one has granted the lock, so finding the key proves nothing then.
func (k *Lock) lossInDoubt() error {
	lost := k.loss.Load()
	if lost == nil {
		return nil
	}
	k.l.mu.Lock()
	defer k.l.mu.Unlock()
	mayBeCutOff := k.acknowledgement().Replicas > 0 // then any loss may mean that the primary is cut off from its replicas
	if k.sawFailover() || mayBeCutOff {
		return lost
	}
	return nil
}
