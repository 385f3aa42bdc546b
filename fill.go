package holdfast

import (
	"context"
	"errors"

	"github.com/holdfast-go/holdfast/store/clock"
)

// Fill returns a cached value, and makes sure that only one caller among all processes computes it if it is missing.
//
// load reads the cache, and reports whether the value is there. compute runs under the lock of key, as the function
// of [Locker.Do] does, and must write the value to the cache before it returns it. The other callers wait for that
// and then call load again, all at once. If compute fails, its caller gets the error and a waiting one computes
// instead. The same happens after the TTL if its process dies.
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
	f := fill{l: l, cfg: cfg, key: key, start: clock.Early()}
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
	l       *Locker
	cfg     *config
	key     string
	start   clock.Instant
	load    func(context.Context) (found bool, err error)
	compute func(context.Context) error
}

// run lets one caller of this Locker at a time contend with the other processes. The rest wait in memory.
func (f *fill) run(ctx context.Context) error {
	for {
		found, err := f.load(ctx)
		if found || err != nil {
			return err
		}
		if LockFrom(ctx) != nil { // a wait in memory would be hidden from deadlock detection
			return f.contend(ctx)
		}
		key, done := f.cfg.prefix+f.key, make(chan struct{})
		other, busy := f.l.fills.LoadOrStore(key, done)
		if !busy {
			defer close(done)
			defer f.l.fills.Delete(key)
			return f.contend(ctx)
		}
		if err := f.await(ctx, other.(chan struct{})); err != nil {
			return err
		}
	}
}

// await waits until another caller of this Locker is done.
func (f *fill) await(ctx context.Context, done <-chan struct{}) error {
	var end clock.Instant
	if f.cfg.wait >= 0 {
		end = capAt(f.start, f.cfg.wait)
	}
	waiting, _, stop := f.l.waitContext(ctx, end)
	defer stop()
	select {
	case <-done:
		return nil
	case <-waiting.Done():
	}
	if errors.Is(context.Cause(waiting), ErrClosed) {
		return ErrClosed
	}
	return withContext(ctx, &HeldError{Key: f.key})
}

// contend computes the value, or waits for the process that does. It waits as a reader first, because readers are
// all admitted at once. If the value is still missing then, it queues for the exclusive lock.
func (f *fill) contend(ctx context.Context) error {
	reader := *f.cfg
	reader.kind.Shared, reader.minHold, reader.replicas, reader.least = true, 0, 0, Guarantees{}
	reader.fencing, reader.counterExpires, reader.source = false, false, nil
	_, badKey := reader.fullKey(f.key)
	if badKey == nil && f.l.checkStore(&reader, reader.ttl) == nil {
		k, err := f.acquire(ctx, *f.cfg, false)
		if err == nil {
			return runUnder(k, f.computeIfMissing)
		}
		if f.cfg.wait == 0 {
			return err
		}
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
	k, err := f.acquire(ctx, *f.cfg, true)
	if err != nil {
		return err
	}
	return runUnder(k, f.computeIfMissing)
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
	if cfg.wait > 0 {
		cfg.wait = max(0, cfg.wait-clock.Now().Sub(f.start))
	}
	a := acquisition{l: f.l, ctx: ctx, scoped: true}
	return a.acquireKey("acquire", f.key, &cfg, wait)
}
