package holdfast

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/holdfast-go/holdfast/store/clock"
)

// Fill returns a cached value, and makes sure that only one caller among all processes computes it if it is missing.
//
// load reads the cache, and reports whether the value is there. compute runs under the lock of key, as the function
// of [Locker.Do] does, and must write the value to the cache before it returns it. The other callers wait for that
// and then call load again, all at once. If compute fails, its caller gets the error and a waiting one computes
// instead. The same happens after the TTL if its process dies. The other processes then load one after the other.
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
	f := fill{l: l, cfg: cfg, key: key, full: full, start: clock.Early()}
	f.load = func(ctx context.Context) (found bool, err error) {
		value, found, err = load(ctx)
		return found, err
	}
	f.compute = func(ctx context.Context) (err error) {
		value, err = compute(ctx)
		return err
	}
	err = f.run(ctx)
	return value, err
}

// fill is one call of Fill. Its functions keep the value.
type fill struct {
	l         *Locker
	cfg       *config
	key, full string
	start     clock.Instant
	load      func(context.Context) (found bool, err error)
	compute   func(context.Context) error
}

// fillers are the callers of one Locker that fill the same key. One at a time contends with the other processes.
type fillers struct {
	turn   chan struct{} // one element while a caller contends
	filled chan struct{} // closed when it has the value
	busy   atomic.Bool   // the store has replied that the lock is taken, or has granted it
	calls  int           // guarded by Locker.mu
}

func (f *fill) run(ctx context.Context) error {
	for {
		found, err := f.load(ctx)
		if found || err != nil {
			return err
		}
		if LockFrom(ctx) != nil { // a wait in memory would be hidden from deadlock detection
			return f.contend(ctx, new(fillers))
		}
		filled, err := f.takeTurn(ctx)
		if !filled {
			return err
		}
	}
}

// takeTurn waits in memory, and then contends. It returns early, with true, if another caller has got the value.
func (f *fill) takeTurn(ctx context.Context) (filledByOther bool, err error) {
	local := f.join()
	defer f.leave(local)
	switch f.awaitTurn(ctx, local) {
	case valueFilled:
		return true, nil
	case waitOver:
		if ctx.Err() != nil && local.busy.Load() {
			return false, withContext(ctx, &HeldError{Key: f.key})
		}
		return false, f.contend(ctx, local) // one last attempt, whose error says why the wait has failed
	case ownTurn:
	}
	passTurn := sync.OnceFunc(func() { <-local.turn })
	defer passTurn()
	compute := f.compute
	f.compute = func(ctx context.Context) error {
		defer context.AfterFunc(ctx, passTurn)() // a computation that outlasts its lock keeps nobody waiting
		return compute(ctx)
	}
	err = f.contend(ctx, local)
	if err == nil {
		f.notifyFilled(local)
	}
	return false, err
}

// turnResult is how a wait in memory has ended.
type turnResult uint8

const (
	ownTurn turnResult = iota
	valueFilled
	waitOver
)

// awaitTurn waits while another goroutine of this Locker is filling the key.
func (f *fill) awaitTurn(ctx context.Context, local *fillers) turnResult {
	select {
	case local.turn <- struct{}{}:
		return ownTurn
	default:
	}
	var end clock.Instant
	if f.cfg.wait >= 0 {
		end = capAt(f.start, f.cfg.wait)
	}
	waiting, _, stop := f.l.waitContext(ctx, end)
	defer stop()
	observed := f.l.observeWait(ctx, f.cfg, f.key, clock.Early())
	select {
	case local.turn <- struct{}{}:
		observed.end(0, nil)
		return ownTurn
	case <-local.filled:
		observed.end(0, nil)
		return valueFilled
	case <-waiting.Done():
		observed.end(0, withContext(ctx, &HeldError{Key: f.key}))
		return waitOver
	}
}

func (f *fill) join() *fillers {
	f.l.mu.Lock()
	defer f.l.mu.Unlock()
	local := f.l.fillers[f.full]
	if local == nil {
		local = &fillers{turn: make(chan struct{}, 1), filled: make(chan struct{})}
		f.l.fillers[f.full] = local
	}
	local.calls++
	return local
}

func (f *fill) leave(local *fillers) {
	f.l.mu.Lock()
	defer f.l.mu.Unlock()
	local.calls--
	if local.calls == 0 && f.l.fillers[f.full] == local {
		delete(f.l.fillers, f.full)
	}
}

// notifyFilled makes all who wait in memory load the value. Later callers begin anew.
func (f *fill) notifyFilled(local *fillers) {
	f.l.mu.Lock()
	defer f.l.mu.Unlock()
	if f.l.fillers[f.full] == local {
		delete(f.l.fillers, f.full)
		close(local.filled)
	}
}

// contend computes the value, or waits for the process that does. It waits as a reader first, because readers are
// all admitted at once. If the value is still missing then, it queues for the exclusive lock.
func (f *fill) contend(ctx context.Context, local *fillers) error {
	k, err := f.acquire(ctx, *f.cfg, false)
	local.busy.Store(err == nil || errors.Is(err, ErrNotAcquired))
	if err == nil {
		return runUnder(k, f.computeIfMissing)
	}
	if f.waitLeft() == 0 {
		return err
	}
	if reader, ok := f.readerConfig(); ok {
		k, err = f.acquire(ctx, reader, true)
		if err != nil {
			return err
		}
		_ = k.Release() // it has protected nothing, and a failed release is retried in the background
		found, err := f.load(ctx)
		if found || err != nil {
			return err
		}
	}
	k, err = f.acquire(ctx, *f.cfg, true)
	if err != nil {
		return err
	}
	return runUnder(k, f.computeIfMissing)
}

// readerConfig returns the settings of a shared lock that is only waited for, and whether the store supports them.
func (f *fill) readerConfig() (reader config, ok bool) {
	reader = *f.cfg
	reader.kind.Shared = true
	reader.minHold, reader.replicas = 0, 0
	reader.fencing, reader.counterExpires, reader.source = false, false, nil
	reader.least = Guarantees{}
	_, err := reader.fullKey(f.key)
	return reader, err == nil && f.l.checkStore(&reader, reader.ttl) == nil
}

// waitLeft returns what is left of WithWait; negative without it.
func (f *fill) waitLeft() time.Duration {
	if f.cfg.wait < 0 {
		return f.cfg.wait
	}
	return max(0, f.cfg.wait-clock.Now().Sub(f.start))
}

func (f *fill) computeIfMissing(ctx context.Context) error {
	found, err := f.load(ctx)
	if found || err != nil {
		return err
	}
	return f.compute(ctx)
}

// acquire takes the lock, within what is left of WithWait.
func (f *fill) acquire(ctx context.Context, cfg config, wait bool) (*Lock, error) {
	cfg.wait = f.waitLeft()
	a := acquisition{l: f.l, ctx: ctx, scoped: true}
	return a.acquireKey("acquire", f.key, &cfg, wait)
}
