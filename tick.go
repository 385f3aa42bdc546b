package holdfast

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/holdfast-go/holdfast/internal/bound"
	"github.com/holdfast-go/holdfast/internal/redis/redisstore"
	"github.com/holdfast-go/holdfast/internal/schedule"
	"github.com/holdfast-go/holdfast/store/clock"
)

// tickMemory is how long the success of a tick is remembered, at least.
const tickMemory = 24 * time.Hour

// recordLimit is how long a success is offered to a server that fails, while the tick's lock is valid.
const recordLimit = 30 * time.Second

// doTick is Do for a tick.
//
// Invariant: a success is recorded before the tick's lock is released, and the record is read after it
// was taken. So no run begins after a recorded success.
func (l *Locker) doTick(ctx context.Context, key string, fn func(context.Context) error, cfg *config) error {
	full, err := cfg.fullKey(key)
	switch {
	case err != nil:
		return err
	case l.features.ticks == nil:
		return invalid("ForTick, EachTick: this store cannot remember ticks")
	case l.open.Err() != nil, l.serving.Err() != nil && len(heldIn(ctx, l.resource)) == 0:
		return ErrClosed
	}
	j := job{l: l, cfg: cfg, key: key, full: full, tick: cfg.tick, start: clock.Early()}
	if err := j.checkDue(ctx); err != nil {
		cfg.refused(key, j.start, err)
		return err
	}
	one := *cfg
	one.tick, one.tickEvery, one.reentrant = time.Time{}, 0, false
	if _, keepsCounters := l.store.(*redisstore.Store); keepsCounters && one.fencing {
		one.counterExpires = true // each tick has a counter, which must not stay
	}
	a := acquisition{l: l, ctx: ctx, scoped: true}
	if cfg.wait > 0 {
		a.end = max(capAt(j.start, cfg.wait), clock.Now().Add(briefAttempt))
	}
	k, err := a.acquireKey("acquire", key+":tick:"+j.tick.UTC().Format(time.RFC3339Nano), &one, false)
	if err != nil {
		return err
	}
	j.locked = true
	return runUnder(k, func(ctx context.Context) error {
		if err := j.checkDue(ctx); err != nil {
			return err
		}
		if err := fn(ctx); err != nil {
			return err
		}
		return j.record(ctx)
	})
}

// job is one call of Do for a tick.
type job struct {
	l         *Locker
	cfg       *config
	key, full string
	start     clock.Instant
	tick      time.Time // zero until the server has told the time
	locked    bool      // other replicas now leave the tick to this one, so no read is cut short
}

// checkDue returns nil if neither the tick nor a later one has succeeded. It waits for a server that
// fails as long as WithWait says.
func (j *job) checkDue(ctx context.Context) error {
	last, err := j.readLast(ctx)
	if err != nil && j.cfg.wait > 0 {
		waits, _, done := j.l.waitContext(ctx, capAt(j.start, j.cfg.wait))
		defer done()
		for n := 1; err != nil && !isFinal(err) && bound.Sleep(waits, schedule.Pause(n)); n++ {
			last, err = j.readLast(ctx)
		}
		if err != nil && errors.Is(context.Cause(waits), ErrClosed) {
			return ErrClosed
		}
	}
	if err != nil {
		return withContext(ctx, unavailable("read the latest tick of", j.key, err))
	}
	if last.Before(j.tick) {
		return nil
	}
	text := fmt.Sprintf("holdfast: %q is not run for %s: it has succeeded for %s", j.key,
		j.tick.UTC().Format(time.RFC3339Nano), last.UTC().Format(time.RFC3339Nano))
	return &chain{text, []error{&HeldError{Key: j.key}}}
}

// readLast makes one try to read the latest tick that has succeeded. With the first answer EachTick gets its tick:
// the one that was nearest when Do was called.
func (j *job) readLast(ctx context.Context) (time.Time, error) {
	var last, now time.Time
	waited, limit := clock.Early().Sub(j.start), attemptLimit
	if j.cfg.wait > 0 && !j.locked {
		limit = min(limit, max(j.cfg.wait-waited, briefAttempt))
	}
	if _, err := j.l.run(&call{op: opOther, caller: ctx, stop: ctx.Done(), limit: limit, other: func(ctx context.Context) (err error) {
		last, now, err = j.l.features.ticks.LastTick(ctx, j.full)
		return err
	}}); err != nil {
		return time.Time{}, err
	}
	if j.tick.IsZero() {
		j.tick = now.Add(-waited).Round(j.cfg.tickEvery).Truncate(time.Millisecond)
	}
	return last, nil
}

// record records the success, also if ctx, that of the tick's lock, has ended since.
func (j *job) record(ctx context.Context) error {
	start := clock.Now()
	for n := 1; ; n++ {
		_, err := j.l.run(&call{op: opOther, caller: ctx, limit: releaseLimit / 3, other: func(ctx context.Context) error {
			return j.l.features.ticks.RecordTick(ctx, j.full, j.tick, max(tickMemory, j.cfg.tickEvery))
		}})
		if err == nil {
			return nil
		}
		if tried := clock.Now().Sub(start); isFinal(err) || tried >= recordLimit || tried >= releaseLimit && ctx.Err() != nil {
			return unavailable("the job has succeeded, but may run again: record the tick of", j.key, err)
		}
		time.Sleep(schedule.Pause(n))
	}
}
