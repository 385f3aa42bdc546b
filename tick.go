package holdfast

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"github.com/holdfast-go/holdfast/fencing"
	"github.com/holdfast-go/holdfast/internal/bound"
	"github.com/holdfast-go/holdfast/internal/contract"
	"github.com/holdfast-go/holdfast/internal/plain"
	"github.com/holdfast-go/holdfast/internal/schedule"
	"github.com/holdfast-go/holdfast/store"
	"github.com/holdfast-go/holdfast/store/clock"
)

const (
	// tickMemory is how long the success of a tick is remembered, at least.
	tickMemory = 24 * time.Hour

	// scheduleMemory is how long OnSchedule remembers a success beyond the next planned time. While it
	// does, a job that has stopped stays visible and missed runs are noticed, also those of a yearly job.
	scheduleMemory = 400 * 24 * time.Hour

	// recordLimit is how long a success is offered to a server that fails, while the tick's lock is valid.
	recordLimit = 30 * time.Second

	// maxLate is how long after its tick a call may come from a timer that agrees with the schedule.
	maxLate = 10 * time.Minute

	// attemptDelay is how long a job without a success runs before its attempt is recorded.
	attemptDelay = 100 * time.Millisecond

	// maxClockReads is how often the server's clock is read if slow replies leave the tick in doubt.
	maxClockReads = 3
)

// What follows a job's key in the keys that belong to it.
const (
	tickInfix       = ":tick:"              // and the time: the lock of a tick
	tokenLockSuffix = tickInfix + "token"   // see jobTokens
	ownRecordSuffix = tickInfix + "planned" // see job.record

	// failureSuffix names the record of the latest failure. It ends as the one above, which older releases do not
	// list as a job.
	failureSuffix = tickInfix + "failed" + ownRecordSuffix
)

type tickKey struct{}

// TickFrom returns the planned time for which the function of [Locker.Do] runs, with [OnSchedule], [ForTick] or
// [EachTick]. For other contexts it returns the zero time.
func TickFrom(ctx context.Context) time.Time {
	tick, _ := ctx.Value(tickKey{}).(time.Time)
	return tick
}

func tickText(tick time.Time) string { return tick.UTC().Format(time.RFC3339Nano) }

// job is one call of Do for a tick.
type job struct {
	l           *Locker
	cfg         *config
	key, full   string
	start       clock.Instant
	tick        time.Time
	offSchedule bool       // the call came far from any planned time of OnSchedule
	locked      bool       // other replicas now leave the tick to this one, so no read is cut short
	status      *JobStatus // nil: the record has not been read
}

// tickRecord is one read of a job's record.
type tickRecord struct {
	last           time.Time // the latest tick that has succeeded
	now            time.Time // by the server's clock, at some instant between sent and received
	sent, received clock.Instant
	misdated       bool // the store has a record in the future, which does not count and must be deleted
}

// doTick is Do for a tick.
//
// Invariant: a success is recorded before the tick's lock is released, and the record is read after it
// was taken. So no run begins after a recorded success.
func (l *Locker) doTick(ctx context.Context, key string, fn func(context.Context) error, cfg *config) error {
	full, err := cfg.fullKey(key)
	switch {
	case err != nil:
		return err
	case !supports[store.TickStore](l):
		return invalid("OnSchedule, ForTick, EachTick: this store cannot remember ticks")
	case l.refuses(innermostIn(ctx, l.resource) != nil):
		return ErrClosed
	}
	j := job{l: l, cfg: cfg, key: key, full: full, tick: cfg.tick, start: clock.Early()}
	defer func() {
		if j.status != nil {
			cfg.jobChecked(ctx, *j.status)
		}
	}()
	r, err := j.findTick(ctx)
	if err == nil {
		j.checkClocks(r)
		_, err = j.checkDue(ctx, r)
	}
	if err != nil {
		return j.refuse(ctx, err)
	}
	ctx = context.WithValue(ctx, tickKey{}, j.tick)
	if cfg.schedule != nil {
		return j.runUnderJobKey(ctx, fn)
	}
	return j.runUnderTickKey(ctx, fn)
}

// refuse notifies the observer of a call that ends without the function's lock, and returns err.
func (j *job) refuse(ctx context.Context, err error) error {
	if errors.Is(err, ErrTickSkipped) {
		j.warnOffSchedule()
	}
	j.l.observeWait(ctx, j.lockConfig(), j.key, j.start).end(0, err)
	j.cfg.refused(j.key, j.start, err)
	return err
}

func (j *job) tickLockKey() string { return j.key + tickInfix + tickText(j.tick) }

// lockConfig returns the settings of the call, for an ordinary lock.
func (j *job) lockConfig() *config {
	cfg := *j.cfg
	cfg.tick, cfg.tickEvery, cfg.schedule, cfg.job = time.Time{}, 0, nil, j.key
	return &cfg
}

// auxiliaryConfig returns the settings for a lock that the function does not run under.
func (j *job) auxiliaryConfig() *config {
	cfg := j.lockConfig()
	cfg.observers, cfg.description, cfg.reentrant = nil, "", false
	cfg.minHold, cfg.maxHold, cfg.maxWaiters = 0, Unlimited, 0
	if cfg.noRenewal { // it must outlast a wait
		cfg.noRenewal, cfg.renewEvery, cfg.Margin = false, 0, defaults().Margin
	}
	return cfg
}

// runUnderTickKey runs fn for ForTick and EachTick, which never wait for another replica.
func (j *job) runUnderTickKey(ctx context.Context, fn func(context.Context) error) error {
	cfg := j.lockConfig()
	cfg.reentrant = false
	if cfg.fencing || cfg.source != nil {
		cfg.fencing, cfg.counterExpires, cfg.source = false, false, jobTokens{j}
	}
	a := acquisition{l: j.l, ctx: ctx, scoped: true}
	if cfg.wait > 0 {
		a.end = max(capAt(j.start, cfg.wait), clock.Now().Add(briefAttempt))
	}
	k, err := a.acquireKey("acquire", j.tickLockKey(), cfg, false)
	if err != nil {
		return skipIfHeld(err)
	}
	j.locked = true
	return runUnder(k, func(ctx context.Context) error { return j.run(ctx, fn) })
}

// runUnderJobKey runs fn for OnSchedule. If the source of tokens fails, it retries within WithWait. It holds neither
// lock in between, because the source may work for another replica.
func (j *job) runUnderJobKey(ctx context.Context, fn func(context.Context) error) error {
	for n := 1; ; n++ {
		called := false
		err := j.tryUnderJobKey(ctx, func(ctx context.Context) error {
			called = true
			return fn(ctx)
		})
		if called || j.cfg.wait <= 0 || ctx.Err() != nil || !tokenMayCome(err) {
			return err
		}
		if n == 1 {
			j.cfg.warn(j.key, "", retryingToken, err)
		}
		j.locked = false
		waits, _, done := j.waitContext(ctx)
		again := bound.Sleep(waits, tokenPause(n))
		done()
		if errors.Is(context.Cause(waits), ErrClosed) {
			return ErrClosed
		}
		if !again {
			return withContext(ctx, err)
		}
	}
}

// tryUnderJobKey takes the tick's lock first: whoever has that and finds the job's key held
// knows that the holder is not running this tick. That lock also excludes replicas that still use ForTick or EachTick.
func (j *job) tryUnderJobKey(ctx context.Context, fn func(context.Context) error) error {
	cfg := j.auxiliaryConfig()
	cfg.fencing, cfg.counterExpires, cfg.source = false, false, nil
	tickLock, err := j.acquire(ctx, j.tickLockKey(), cfg)
	if err != nil {
		return j.refuse(ctx, skipIfHeld(err))
	}
	defer tickLock.Release() // the result does not depend on it, and a failure is retried in the background
	j.locked = true
	r, err := j.readDue(ctx) // the previous holder may have succeeded
	if err != nil {
		return j.refuse(ctx, err)
	}
	k, err := j.acquire(ctx, j.key, j.lockConfig())
	if held, ok := errors.AsType[*HeldError](err); ok {
		holder := held.Holder
		if held.Foreign {
			holder = plain.Beginning(holder)
		}
		j.warn("tick skipped: the previous run, or another holder of the job's key, is still running", slog.String("holder", holder))
		if r.last.IsZero() {
			j.recordFailure(ctx, r, attempted)
		}
	}
	if err != nil {
		return skipIfHeld(err)
	}
	return runUnder(k, func(ctx context.Context) error { return j.run(ctx, fn) })
}

// acquire takes a lock for OnSchedule, within what is left of WithWait.
func (j *job) acquire(ctx context.Context, key string, cfg *config) (*Lock, error) {
	a := acquisition{l: j.l, ctx: ctx, scoped: true, start: j.start, drawsOnce: true}
	return a.acquireKey("acquire", key, cfg, cfg.wait > 0)
}

// skipIfHeld makes the error of an acquisition match ErrTickSkipped if somebody else has the lock.
func skipIfHeld(err error) error {
	if errors.Is(err, ErrUnavailable) {
		return nestedSkip(err)
	}
	if !errors.Is(err, ErrNotAcquired) || errors.Is(err, ErrDeadlock) {
		return err
	}
	return &chain{err.Error(), []error{ErrTickSkipped, err}}
}

// run calls fn if the tick is still due, and records its success. The locks are held.
func (j *job) run(ctx context.Context, fn func(context.Context) error) error {
	r, err := j.readDue(ctx)
	if err != nil {
		return err
	}
	if r.misdated {
		err = j.retry(ctx, "forget the latest tick of", func() error { return j.l.forgetTick(ctx, j.full, j.horizon(r.now)) })
		if err != nil {
			return err
		}
		j.warn("the job's latest success was recorded for a time in the future, by another period or a wrong clock; that record is deleted")
		if !r.last.IsZero() { // the success before it still counts if this run fails
			_ = j.recordOnce(ctx, j.full, r.last, j.memory(r.now))
		}
	}
	if j.cfg.schedule != nil && !r.last.IsZero() {
		if first := plannedAfter(j.cfg.schedule, r.last); !first.IsZero() && first.Before(j.tick) {
			j.warn("ticks missed: no planned time from first_missed until this tick has succeeded", slog.Time("first_missed", first))
		}
	}
	err = j.attempt(ctx, r, fn)
	if errors.Is(err, ErrTickSkipped) {
		return nestedSkip(err)
	}
	if err != nil {
		return err
	}
	return j.record(ctx, j.memory(r.now))
}

// attempt calls fn, and records its failure.
func (j *job) attempt(ctx context.Context, r tickRecord, fn func(context.Context) error) error {
	failed := true // also if fn panics
	defer func() {
		if failed {
			j.recordFailure(ctx, r, j.tick)
		}
	}()
	if r.last.IsZero() {
		stop := j.recordAttemptSoon(ctx, r)
		defer stop()
	}
	err := fn(ctx)
	failed = err != nil
	return err
}

// nestedSkip is for an error that may match ErrTickSkipped because of another job. It hides
// that, and nothing else: this job has failed.
func nestedSkip(err error) error { return contract.Except(err, ErrTickSkipped) }

// findTick reads the record, and sets j.tick by the server's clock at the time when Do was called.
func (j *job) findTick(ctx context.Context) (tickRecord, error) {
	for n := 1; ; n++ {
		r, err := j.read(ctx, j.full)
		if err != nil || !j.cfg.tick.IsZero() {
			return r, err
		}
		// It is not known whether the request or the reply was slow, so the time of the call is a range.
		earliest, latest := r.now.Add(-r.received.Sub(j.start)), r.now.Add(-r.sent.Sub(j.start))
		first, err := j.tickAt(earliest)
		if err != nil {
			return r, err
		}
		j.tick, err = j.tickAt(latest)
		if err != nil || j.tick.Equal(first) {
			return r, err
		}
		if n < maxClockReads {
			continue
		}
		// All replies are slow. Within the range, the local clock decides.
		switch local := j.start.Wall(); {
		case local.Before(earliest):
			j.tick = first
		case local.Before(latest):
			j.tick, err = j.tickAt(local)
		}
		return r, err
	}
}

// checkClocks logs if the next planned time has already come by this machine's clock. The call was then probably
// made for that one, and the job would stay a run behind without any gap in its record. Otherwise it sets j.offSchedule.
func (j *job) checkClocks(r tickRecord) {
	if j.cfg.schedule == nil || j.tick.IsZero() {
		return
	}
	next := plannedAfter(j.cfg.schedule, j.tick)
	if next.IsZero() {
		return
	}
	if !j.start.Wall().Before(next) {
		j.warn("by this machine's clock the next planned time has come, but not by the server's, which counts; check the clocks",
			slog.Time("planned", next), slog.Time("server_time", r.now))
		return
	}
	called := r.now.Add(-r.received.Sub(j.start))
	j.offSchedule = called.Sub(j.tick) > min(max(next.Sub(j.tick)/4, time.Minute), maxLate)
}

// warnOffSchedule logs, once for each job, a skipped call that was probably meant as a run of its own. The command
// knows this line by the attribute "called".
func (j *job) warnOffSchedule() {
	if j.offSchedule && j.l.warnings.firstOffSchedule(j.full) {
		j.warn("call skipped, far from any planned time: unless it is a retry or a run by hand, "+
			"the timer has another time zone or expression than the schedule, or repeats a run after a change of the clocks",
			slog.Time("called", j.start.Wall()), slog.Time("next", plannedAfter(j.cfg.schedule, j.tick)))
	}
}

// tickAt returns the tick of a call at the given time.
func (j *job) tickAt(called time.Time) (time.Time, error) {
	if j.cfg.schedule == nil {
		return called.Round(j.cfg.tickEvery).Truncate(time.Millisecond), nil
	}
	tick, err := plannedAt(j.cfg.schedule, called)
	return tick.Truncate(time.Millisecond), err
}

// horizon returns the time from which on a record cannot come from a call with the same option until now.
func (j *job) horizon(now time.Time) time.Time { return now.Add(j.cfg.tickEvery/2 + 2*maxEarly) }

// readDue reads the record, and returns an error unless the tick is due.
func (j *job) readDue(ctx context.Context) (tickRecord, error) {
	r, err := j.read(ctx, j.full)
	if err != nil {
		return r, err
	}
	return j.checkDue(ctx, r)
}

// checkDue returns an error if the tick or a later one has succeeded, and else the record that counts.
//
// A record beyond the horizon comes from another period or a wrong clock, and does not count. But what OnSchedule
// has recorded always does, so that no planned time runs twice when the server's clock is set back. And ForTick,
// whose ticks need not follow the server's clock, cannot tell which record is wrong; nor can EachTick without that clock.
func (j *job) checkDue(ctx context.Context, r tickRecord) (tickRecord, error) {
	if j.tick.IsZero() {
		return r, j.skip("is not run: its first planned time has not come")
	}
	trustsClock := j.cfg.schedule != nil || (j.cfg.tickEvery > 0 && !supports[store.Clockless](j.l))
	if trustsClock && supports[store.TickForgetter](j.l) && r.last.After(j.horizon(r.now)) {
		own, err := j.read(ctx, j.full+ownRecordSuffix)
		if err != nil {
			return r, err
		}
		r.last, r.misdated = own.last, true
	}
	j.status = &JobStatus{Key: j.key, LastSuccess: r.last}
	if r.last.Before(j.tick) {
		return r, nil
	}
	if r.last.After(j.tick) && r.last.After(r.now) {
		j.warn(`tick skipped: the job's latest success is recorded for a time in the future; check the clocks, and delete a wrong record with ForgetTick or "holdfast forget"`,
			slog.Time("recorded", r.last), slog.Time("server_time", r.now))
	}
	return r, j.skip(fmt.Sprintf("is not run for %s: it has succeeded for %s", tickText(j.tick), tickText(r.last)))
}

func (j *job) skip(why string) error {
	return &chain{fmt.Sprintf("holdfast: %q %s", j.key, why), []error{ErrTickSkipped, &HeldError{Key: j.key}}}
}

// warn logs about the tick. The command knows these lines by the attribute "tick".
func (j *job) warn(msg string, attrs ...slog.Attr) {
	attrs = append([]slog.Attr{slog.String("key", j.key), slog.Time("tick", j.tick)}, attrs...)
	j.cfg.guard(j.key, func() { j.cfg.log().LogAttrs(context.Background(), slog.LevelWarn, "holdfast: "+msg, attrs...) })
}

// read reads the record of key.
func (j *job) read(ctx context.Context, key string) (r tickRecord, err error) {
	err = j.retry(ctx, "read the latest tick of", func() (err error) {
		r.sent = clock.Early()
		limit := attemptLimit
		if j.cfg.wait > 0 && !j.locked {
			limit = min(limit, max(j.cfg.wait-r.sent.Sub(j.start), briefAttempt))
		}
		r.last, r.now, err = j.l.lastTick(ctx, key, limit)
		r.received = clock.Early()
		return err
	})
	return r, err
}

// waitContext returns the context that ends the waits of the call, which has WithWait.
func (j *job) waitContext(ctx context.Context) (waits context.Context, interrupt context.CancelCauseFunc, done func()) {
	return j.l.waitContext(ctx, capAt(j.start, j.cfg.wait), innermostIn(ctx, j.l.resource))
}

// retry calls try, and again after a failure for as long as WithWait says.
func (j *job) retry(ctx context.Context, op string, try func() error) error {
	err := try()
	if err != nil && j.cfg.wait > 0 {
		waits, _, done := j.waitContext(ctx)
		defer done()
		for n := 1; err != nil && !isFinal(err) && bound.Sleep(waits, schedule.Pause(n)); n++ {
			err = try()
		}
		if err != nil && errors.Is(context.Cause(waits), ErrClosed) {
			return ErrClosed
		}
	}
	if err != nil {
		return nestedSkip(failed(ctx, op, j.key, err)) // the cause of ctx may be another job's skip
	}
	return nil
}

// memory returns for how long the success of a run that began at now is remembered.
func (j *job) memory(now time.Time) time.Duration {
	if j.cfg.schedule == nil {
		return max(tickMemory, j.cfg.tickEvery)
	}
	next := plannedAfter(j.cfg.schedule, j.tick)
	if next.IsZero() {
		return maxTTL
	}
	return min(max(next.Sub(now), 0), maxTTL) + scheduleMemory
}

// record records the success, also if ctx, that of the lock, has ended since. OnSchedule adds a copy that the other
// options never write. It matters only if the record is later found in the future, so it is tried once.
func (j *job) record(ctx context.Context, keep time.Duration) error {
	start := clock.Now()
	for n := 1; ; n++ {
		err := j.recordOnce(ctx, j.full, j.tick, keep)
		if err == nil {
			break
		}
		if tried := clock.Now().Sub(start); isFinal(err) || tried >= recordLimit || (tried >= releaseLimit && ctx.Err() != nil) {
			return unavailable("the job has succeeded, but may run again: record the tick of", j.key, err)
		}
		time.Sleep(schedule.Pause(n))
	}
	j.status.LastSuccess = j.tick
	if j.cfg.schedule != nil && supports[store.TickForgetter](j.l) {
		_ = j.recordOnce(ctx, j.full+ownRecordSuffix, j.tick, keep)
	}
	j.index(ctx, keep)
	return nil
}

// attempted is the record of a failure for a job that has no success, and whose outcome is not known.
var attempted = time.UnixMilli(1)

// recordFailure records the tick of a failure, or attempted. It tries once: only [Locker.Jobs] reads that record.
func (j *job) recordFailure(ctx context.Context, r tickRecord, tick time.Time) {
	keep := j.memory(r.now)
	err := j.recordOnce(ctx, j.full+failureSuffix, tick, keep)
	if err == nil {
		j.index(ctx, keep)
	}
}

// recordAttemptSoon makes a job without a success visible even if its process is killed in each run. It does not
// delay the run, and a short run writes nothing. stop waits for a write in flight.
func (j *job) recordAttemptSoon(ctx context.Context, r tickRecord) (stop func()) {
	done := make(chan struct{})
	timer := time.AfterFunc(attemptDelay, func() {
		defer close(done)
		j.recordFailure(ctx, r, attempted)
	})
	return func() {
		if !timer.Stop() {
			<-done
		}
	}
}

// recordOnce makes one call of [store.TickStore.RecordTick].
func (j *job) recordOnce(ctx context.Context, key string, tick time.Time, keep time.Duration) error {
	_, err := j.l.run(&call{op: opOther, caller: ctx, limit: releaseLimit / 3, other: func(ctx context.Context) error {
		return j.l.store.(store.TickStore).RecordTick(ctx, key, tick, keep)
	}})
	return err
}

// lastTick makes one call of [store.TickStore.LastTick].
func (l *Locker) lastTick(ctx context.Context, key string, limit time.Duration) (time.Time, time.Time, error) {
	var last, now time.Time
	_, err := l.run(&call{op: opOther, caller: ctx, stop: ctx.Done(), limit: limit, other: func(ctx context.Context) (err error) {
		last, now, err = l.store.(store.TickStore).LastTick(ctx, key)
		return err
	}})
	if err != nil {
		return time.Time{}, time.Time{}, err
	}
	return last, now, nil
}

// forgetTick makes one call of [store.TickForgetter.ForgetTick].
func (l *Locker) forgetTick(ctx context.Context, key string, from time.Time) error {
	_, err := l.run(&call{op: opOther, caller: ctx, stop: ctx.Done(), limit: attemptLimit, other: func(ctx context.Context) error {
		return l.store.(store.TickForgetter).ForgetTick(ctx, key, from)
	}})
	return err
}

// jobTokens is the source of tokens for ForTick and EachTick. Each tick has a lock of its own, but all must draw from
// one counter. A store draws tokens only with a grant, so one lock for the whole job is taken and released at once.
type jobTokens struct{ *job }

func (j jobTokens) Next(ctx context.Context, _ string) (fencing.Token, error) {
	if j.cfg.source != nil {
		return j.cfg.source.Next(ctx, j.full)
	}
	cfg := j.auxiliaryConfig()
	cfg.wait, cfg.withoutCancel = attemptLimit, false
	a := acquisition{l: j.l, ctx: ctx}
	k, err := a.acquireKey("acquire", j.key+tokenLockSuffix, cfg, true)
	if errors.Is(err, ErrNotAcquired) {
		return 0, errors.New(err.Error()) // must not read as "the tick runs elsewhere"
	}
	if err != nil {
		return 0, err
	}
	defer k.Release()
	return k.Token(), nil
}
