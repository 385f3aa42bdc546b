package failover

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/holdfast-go/holdfast/internal/bound"
	"github.com/holdfast-go/holdfast/internal/contract"
	"github.com/holdfast-go/holdfast/internal/redis/script"
	"github.com/holdfast-go/holdfast/internal/redis/wire"
	"github.com/holdfast-go/holdfast/store"
	"github.com/holdfast-go/holdfast/store/clock"
)

// A Locker that comes later to a new primary may know that locks were granted in between, and writes that into the record.
// This file reads the record again for those who have relied on it.

// notePutBack makes sure that a lock which may have been missing is lost if a doubt is found. It reports false if one has been.
func (r *restoration) notePutBack(lock contract.HeldLock) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.doubted.Load() {
		return false
	}
	r.putBack = append(r.putBack, lock)
	if !r.verifying {
		r.verifying = true
		r.planVerify()
	}
	return true
}

// planVerify schedules the next verify. The last one runs when the grace ends. The others are for a lock that is released
// before that, or whose primary does not last so long.
func (r *restoration) planVerify() {
	time.AfterFunc(min(r.t.timerEvery(), r.primary.graceOverAt.Sub(clock.Now())), r.verify)
}

// verify reads the record. If another Locker has raised a doubt since locks were put back, they are lost after all.
func (r *restoration) verify() {
	r.t.group.Add()
	defer r.t.group.Done()
	began := clock.Now()
	request, end := recordRequest{previous: r.previous}, began.Add(maxOutage)
	reply := r.tellRecord(request)
	for (reply.Err != nil || r.wentAstray(reply)) && clock.Now() < end && bound.Sleep(r.t.ctx, troubleEvery) {
		reply = r.tellRecord(request)
	}
	var lost []contract.HeldLock
	r.mu.Lock()
	if r.showsDoubt(reply) {
		lost = r.putBack
		r.doubted.Store(true)
	}
	r.verifying = reply.Err == nil && lost == nil && began < r.primary.graceOverAt
	if r.verifying {
		r.planVerify()
	}
	r.mu.Unlock()
	for _, lock := range lost {
		lock.Lose(&store.LostError{Reason: store.LostGone, Err: errMayHaveHad})
	}
}

// wentAstray reports whether a pool has taken a request for the record to another server, although the primary is still the same.
func (r *restoration) wentAstray(record wire.Reply) bool {
	return len(record.Strings()) == 0 && r.t.poolMayStray() && r.primary.sameAs(r.t.only.Load().primary.Load())
}

// showsDoubt reports whether the record in a reply says that others may have had locks since the Locker's former primary.
func (r *restoration) showsDoubt(record wire.Reply) bool {
	return script.Field[string](record.Value, 0) == r.primary.name && script.Field[int64](record.Value, 4) != 1
}

// MayBeUnrestored reports whether a release that was sent at sent has come during the grace period of its server, and
// perhaps before its lock was restored. If it returns an error, the release is to be retried.
func (t *Tracker) MayBeUnrestored(ctx context.Context, l store.Lease, sent clock.Instant) (bool, error) {
	for _, r := range slices.Backward(t.recentRestorations()) {
		state, _ := r.state(l.Owner)
		early := r.primary.isDirectSuccessor && clock.Now() < r.primary.graceOverAt && !state.restoredBefore(sent)
		if !early || t.runIDOf(ctx, l.Key) != r.primary.runID {
			continue
		}
		record := r.link.SendHere(ctx, r.primary.recordCommand(recordRequest{previous: r.previous})) // others may have added to it
		switch {
		case record.Err != nil:
			return false, fmt.Errorf("%w: %v", errRestoring, record.Err) //nolint:errorlint // not the release's own
		case script.Field[string](record.Value, 0) != r.primary.name:
			return false, errRestoring
		case !r.showsDoubt(record):
			return true, nil
		}
	}
	return false, nil
}
