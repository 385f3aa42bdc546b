package holdfast

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"github.com/holdfast-go/holdfast/internal/contract"
	"github.com/holdfast-go/holdfast/internal/turns"
	"github.com/holdfast-go/holdfast/store/clock"
)

// Fill returns a cached value, and makes sure that only one caller among all processes computes it if it is missing.
//
// load reads the cache, and reports whether the value is there. compute runs under the lock of key, and must write
// the value to the cache before it returns it. The other callers wait for that and then call load again, all at once.
// If compute fails, its caller gets the error and a waiting one computes instead. The same happens after the TTL if
// its process dies. The other processes then load one after the other.
//
// When ctx is canceled Fill returns at once, but compute keeps running for the other callers. So load and compute
// must not use anything that ends with the call, such as its transaction. compute's context has the values of ctx. It is
// canceled when the lock is lost or the Locker is closed, and 5 seconds after ctx; twice as long each time that
// was too short. With [WithoutCancel], or if ctx is derived from another lock's context, compute runs as the
// function of [Locker.Do] does.
//
// key must not be the cache's own key, unless the Locker has a prefix. The options and errors are those of
// [Locker.Do]; [WithWait] limits all waiting of the call. The lock is exclusive: WithLimit, Shared and ticks are refused.
func Fill[T any](
	ctx context.Context, l *Locker, key string,
	load func(context.Context) (value T, found bool, err error),
	compute func(context.Context) (T, error),
	opts ...Option,
) (value T, err error) {
	cfg, err := l.settings(ctx, opts)
	if err != nil {
		return value, err
	}
	if load == nil || compute == nil {
		return value, invalid("nil function")
	}
	if !cfg.kind.Exclusive() || cfg.ticks() {
		return value, invalid("Fill takes an exclusive lock: no WithLimit, Shared or tick")
	}
	full, err := cfg.fullKey(key)
	if err != nil {
		return value, err
	}
	start := clock.Early()
	for {
		value, found, err := load(ctx)
		if found || err != nil {
			return value, err
		}
		f := fill[T]{l: l, cfg: cfg, key: key, full: full, start: start, load: load, compute: compute}
		value, err = f.afterMiss(ctx)
		if err != errFilledByOther { //nolint:errorlint // never wrapped
			return value, err
		}
	}
}

// errFilledByOther tells Fill to load again, because another goroutine has got the value.
var errFilledByOther = errors.New("filled by another caller")

// fill is a call of Fill that has not found the value in the cache.
type fill[T any] struct {
	l         *Locker
	cfg       *config
	key, full string
	start     clock.Instant
	load      func(context.Context) (T, bool, error)
	compute   func(context.Context) (T, error)

	local    *fillers
	passTurn func() // lets the next of the fillers contend; idempotent
}

// fillers are the callers of one Locker that fill the same key. One at a time contends with the other processes.
type fillers struct {
	turn      turns.Stack           // the newest caller is next: the oldest may have less time left than a reply takes
	filled    chan struct{}         // closed when it has the value
	refusal   atomic.Pointer[error] // why the others have to wait, by the store's latest reply; nil before the first
	doublings atomic.Int32          // how many computations have used up their overtime
	users     int                   // guarded by Locker.mu
}

// afterMiss waits for its turn among the callers of this Locker, and then contends with the other processes.
func (f *fill[T]) afterMiss(ctx context.Context) (value T, err error) {
	if LockFrom(ctx) != nil { // a wait in memory would be hidden from deadlock detection
		f.local, f.passTurn = new(fillers), func() {}
		return f.contend(ctx)
	}
	f.local = f.join()
	defer f.leave()
	err = f.awaitTurn(ctx)
	if err != nil {
		return value, err
	}
	return f.contend(ctx)
}

// awaitTurn waits while another goroutine of this Locker is filling the key.
func (f *fill[T]) awaitTurn(ctx context.Context) error {
	turn, leave := f.local.turn.Join()
	f.passTurn = leave
	select {
	case <-turn:
		return nil
	default:
	}
	waiting, _, stop := f.l.waitContext(ctx, f.waitEnd(), nil)
	defer stop()
	observed := f.l.observeWait(ctx, f.cfg, f.key, clock.Early())
	var err error
	select {
	case <-f.local.filled:
		leave()
		observed.end(0, nil)
		return errFilledByOther
	case <-turn:
		if f.outOfTime() {
			leave()
			err = f.waitError(ctx)
		}
	case <-waiting.Done():
		leave()
		// A brief wait can end before the first reply of a healthy store. The caller then asks for itself.
		if f.cfg.wait < 0 || f.cfg.wait >= briefWait || f.local.refusal.Load() != nil {
			err = f.waitError(ctx)
		}
	}
	observed.end(0, err)
	return err
}

// outOfTime reports whether the store is failing and the wait is nearly over, so that an attempt would exceed it.
func (f *fill[T]) outOfTime() bool {
	refusal := f.local.refusal.Load()
	failing := refusal != nil && errors.Is(*refusal, ErrUnavailable)
	return failing && f.cfg.wait >= briefWait && f.waitLeft() < briefWait
}

// waitError returns the error of a wait in memory that has ended.
func (f *fill[T]) waitError(ctx context.Context) error {
	if f.l.serving.Err() != nil {
		return ErrClosed
	}
	if refusal := f.local.refusal.Load(); refusal != nil {
		return withContext(ctx, *refusal)
	}
	return failed(ctx, "acquire", f.key, &contract.NoAnswerError{Limit: clock.Now().Sub(f.start)})
}

// recordReply keeps the result of an acquisition for those who wait in memory. The error of one that its caller's
// context has ended is not for them.
func (f *fill[T]) recordReply(ctx context.Context, err error) {
	held, refused := errors.AsType[*HeldError](err)
	switch {
	case err == nil:
		err = &HeldError{Key: f.key, Holder: f.cfg.holder, Self: true}
	case refused:
		err = &HeldError{Key: f.key, Holder: held.Holder, Foreign: held.Foreign, Self: held.Self}
	case ctx.Err() != nil:
		f.local.refusal.Store(nil)
		return
	}
	f.local.refusal.Store(&err)
}

func (f *fill[T]) join() *fillers {
	f.l.mu.Lock()
	defer f.l.mu.Unlock()
	local := f.l.fillers[f.full]
	if local == nil {
		local = &fillers{filled: make(chan struct{})}
		f.l.fillers[f.full] = local
	}
	local.users++
	return local
}

// retain keeps the fillers until one more call of leave.
func (f *fill[T]) retain() {
	f.l.mu.Lock()
	defer f.l.mu.Unlock()
	f.local.users++
}

func (f *fill[T]) leave() {
	f.l.mu.Lock()
	defer f.l.mu.Unlock()
	f.local.users--
	if f.local.users == 0 && f.l.fillers[f.full] == f.local {
		delete(f.l.fillers, f.full)
	}
}

// notifyFilled makes all who wait in memory load the value. Later callers begin anew.
func (f *fill[T]) notifyFilled() {
	f.l.mu.Lock()
	defer f.l.mu.Unlock()
	if f.l.fillers[f.full] == f.local {
		delete(f.l.fillers, f.full)
		close(f.local.filled)
	}
}

// contend computes the value, or waits for the process that does.
func (f *fill[T]) contend(ctx context.Context) (value T, err error) {
	var k *Lock
	defer func() {
		if k == nil { // else the computation has the turn
			f.passTurn()
		}
	}()
	exclusive := *f.cfg
	background := ctx.Done() != nil && !f.cfg.withoutCancel && !underLock(ctx)
	exclusive.withoutCancel = f.cfg.withoutCancel || background

	k, err = f.acquire(acquisition{ctx: ctx, end: f.waitEnd()}, exclusive, false)
	if err != nil && f.waitLeft() != 0 {
		var found bool
		value, found, err = f.loadAfterHolder(ctx)
		if found || err != nil {
			return value, err
		}
		k, err = f.acquire(acquisition{ctx: ctx}, exclusive, true)
	}
	switch {
	case err != nil:
		return value, err
	case background:
		return f.computeInBackground(ctx, k)
	}
	return f.computeUnder(k.Context(), k)
}

// loadAfterHolder waits until the holder has released the lock, and then loads. It waits as a reader, because readers
// are all admitted at once. If the store has no readers, or cannot admit any now, it returns without waiting.
func (f *fill[T]) loadAfterHolder(ctx context.Context) (value T, found bool, err error) {
	reader, ok := f.readerConfig()
	if !ok {
		return value, false, nil
	}
	k, err := f.acquire(acquisition{ctx: ctx, failFast: true}, reader, true)
	if errors.Is(err, ErrUnavailable) && ctx.Err() == nil && f.waitLeft() != 0 {
		return value, false, nil // as in a moving hash slot, where exclusive locks still work
	}
	if err != nil {
		return value, false, err
	}
	_ = k.releaseUnused() // it has protected nothing, and a failed release is retried in the background
	value, found, err = f.load(ctx)
	if found && err == nil {
		f.notifyFilled()
	}
	return value, found, err
}

// readerConfig returns the settings of a shared lock that is only waited for, and whether the store supports them.
func (f *fill[T]) readerConfig() (reader config, ok bool) {
	reader = *f.cfg
	reader.kind.Shared = true
	reader.minHold, reader.replicas = 0, 0
	reader.fencing, reader.counterExpires, reader.source = false, false, nil
	reader.least = Guarantees{}
	_, err := reader.fullKey(f.key)
	return reader, err == nil && f.l.checkStore(&reader, reader.ttl) == nil
}

// waitEnd returns the end of WithWait; 0 without it.
func (f *fill[T]) waitEnd() clock.Instant {
	if f.cfg.wait < 0 {
		return 0
	}
	return capAt(f.start, f.cfg.wait)
}

// waitLeft returns what is left of WithWait; negative without it.
func (f *fill[T]) waitLeft() time.Duration {
	if f.cfg.wait < 0 {
		return f.cfg.wait
	}
	return max(0, f.cfg.wait-clock.Now().Sub(f.start))
}

// acquire completes a and takes the lock, within what is left of WithWait.
func (f *fill[T]) acquire(a acquisition, cfg config, wait bool) (*Lock, error) {
	a.l, a.scoped, cfg.wait = f.l, true, f.waitLeft()
	if f.cfg.wait == 0 {
		a.end = 0 // one attempt with the usual limit, as in Do
	}
	k, err := a.acquireKey("acquire", f.key, &cfg, wait)
	f.recordReply(a.ctx, err)
	return k, err
}

// computeUnder computes the value unless it is there by now, and releases k. ctx is derived from the lock's context.
func (f *fill[T]) computeUnder(ctx context.Context, k *Lock) (value T, err error) {
	defer f.passTurn()
	err = runUnder(k, func(context.Context) (err error) {
		defer context.AfterFunc(ctx, f.passTurn)() // a computation that outlasts its lock keeps nobody waiting
		var found bool
		value, found, err = f.load(ctx)
		if !found && err == nil {
			value, err = f.compute(ctx)
		}
		if err == nil {
			f.notifyFilled()
		}
		return err
	})
	return value, err
}
