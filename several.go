package holdfast

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"

	"github.com/holdfast-go/holdfast/fencing"
	"github.com/holdfast-go/holdfast/internal/contract"
	"github.com/holdfast-go/holdfast/internal/settle"
	"github.com/holdfast-go/holdfast/store/clock"
)

// Locks are the locks of several keys, taken by AcquireAll. They are safe for concurrent use, and must be given
// back with Release. The methods of nil Locks say that nothing is held.
type Locks struct {
	locks  []*Lock // by key; each was taken under the context of the one before
	ctx    context.Context
	cancel context.CancelCauseFunc
}

// AcquireAll takes the locks of all keys, or none. Duplicates count once. It takes them in the order of
// their keys, as every caller does, so callers that name them in other orders do not deadlock. On one Redis
// exclusive locks that are all free cost one command, if they share a cluster slot or there are no slots.
//
// The options are those of Acquire and count for each key, but WithWait bounds the whole call. So are the
// errors, and ErrLost if a lock is lost while the next is waited for. What was taken before an error is given back.
func (l *Locker) AcquireAll(ctx context.Context, keys []string, opts ...Option) (*Locks, error) {
	return l.acquireAll(ctx, keys, opts, waitEach)
}

// TryAcquireAll is AcquireAll with one attempt for each key, as TryAcquire makes it.
func (l *Locker) TryAcquireAll(ctx context.Context, keys []string, opts ...Option) (*Locks, error) {
	return l.acquireAll(ctx, keys, opts, tryEach)
}

// DoAll is Do under the locks of several keys, see AcquireAll. Work that needs their tokens uses that.
func (l *Locker) DoAll(ctx context.Context, keys []string, fn func(ctx context.Context) error, opts ...Option) error {
	if fn == nil {
		return invalid("nil function")
	}
	all, err := l.acquireAll(ctx, keys, opts, waitEachScoped)
	if err != nil {
		return err
	}
	return runUnder(all, fn)
}

// allMode is how acquireAll takes each lock.
type allMode uint8

const (
	tryEach        allMode = iota
	waitEach               // as Acquire
	waitEachScoped         // as Do, see Lock.scoped
)

func (l *Locker) acquireAll(ctx context.Context, keys []string, opts []Option, mode allMode) (*Locks, error) {
	wait := mode != tryEach
	cfg, err := l.settings(ctx, opts)
	if err == nil && len(keys) == 0 {
		err = invalid("AcquireAll: no keys")
	}
	keys = slices.Compact(slices.Sorted(slices.Values(keys)))
	for i := 0; err == nil && i < len(keys); i++ {
		_, err = cfg.fullKey(keys[i])
	}
	if err != nil {
		return nil, err
	}
	start := clock.Early()
	taken, failure := l.takeAtOnce(ctx, keys, cfg, wait)
	all := &Locks{}
	parent := ctx
	if cfg.withoutCancel {
		parent = withoutCancel(ctx)
	}
	inner, cancel := context.WithCancelCause(parent)
	all.cancel = cancel
	if cfg.withoutCancel {
		cancelOnOuterLoss(ctx, inner, cancel)
	}
	for i, key := range keys {
		a := acquisition{l: l, ctx: inner, parent: inner, start: start, scoped: mode == waitEachScoped}
		if wait && cfg.wait > 0 && failure == nil && clock.Now().Sub(start)-briefAttempt > cfg.wait {
			failure = &contract.NoAnswerError{Limit: cfg.wait} // else each further key would get its first attempt
		}
		if taken != nil {
			a.taken = &taken[i]
		} else if failure != nil {
			a.taken = &takenLock{err: failure}
		}
		k, err := a.acquireNext(ctx, key, cfg, wait)
		if err != nil {
			l.settleTaken(taken[min(i, len(taken)):])
			return nil, all.abandon(err)
		}
		if taken != nil && k.root != nil { // it stands on a grant whose key was gone
			l.settleTaken(taken[i : i+1])
		}
		all.locks, inner = append(all.locks, k), k.Context()
	}
	all.ctx = &locksContext{inner, all.locks}
	return all, nil
}

// acquireNext takes one of several locks, under the context of the one before. With WithoutCancel the caller's
// context does not cancel that, but must still end the wait.
func (a *acquisition) acquireNext(caller context.Context, key string, cfg *config, wait bool) (*Lock, error) {
	if cfg.withoutCancel {
		parent := a.parent
		ctx, cancel := context.WithCancelCause(caller)
		defer cancel(nil)
		defer context.AfterFunc(parent, func() { cancel(context.Cause(parent)) })()
		a.ctx = context.WithValue(ctx, lockKey{}, LockFrom(parent))
	}
	return a.acquireKey("acquire", key, cfg, wait)
}

// takeAtOnce takes all locks by one command if it can. If it returns neither locks nor an error, they
// are to be taken one by one.
func (l *Locker) takeAtOnce(ctx context.Context, keys []string, cfg *config, wait bool) ([]takenLock, error) {
	if l.features.batchAcquirer == nil || len(keys) < 2 || len(keys) > maxBatch || !cfg.kind.Exclusive() || cfg.replicas > 0 || cfg.ticks() ||
		ctx.Err() != nil || l.serving.Err() != nil || l.watch.overloaded.Load() {
		return nil, nil
	}
	l.group.Add()
	defer l.group.Done()
	a := acquisition{l: l, ctx: ctx, k: &Lock{config: cfg, ttl: cfg.ttl}}
	a.begin(wait)
	taken, leases := make([]takenLock, len(keys)), make([]Lease, len(keys))
	for i, key := range keys {
		leases[i] = Lease{Key: cfg.prefix + key, Owner: l.newOwner(cfg), TTL: cfg.ttl}
		taken[i] = takenLock{Lease: leases[i], sent: a.start}
	}
	var tokens []fencing.Token
	var repeated bool
	c := call{op: opOther}
	c.other = func(ctx context.Context) (err error) {
		tokens, repeated, err = l.features.batchAcquirer.AcquireAll(ctx, c.request, leases, cfg.prefix)
		return err
	}
	a.completeCall(&c, a.start)
	if _, err := l.run(&c); err != nil {
		if l.settleTaken(taken); !wait || cfg.wait == 0 || !a.keepsWaiting(err) {
			return nil, err
		}
		return nil, nil
	}
	if tokens == nil {
		if repeated {
			l.settleTaken(taken)
		}
		return nil, nil
	}
	for i, token := range tokens {
		taken[i].token, taken[i].repeated = token, repeated
	}
	return taken, nil
}

func (l *Locker) settleTaken(taken []takenLock) {
	for _, t := range taken {
		l.settler.Add(settle.Entry{Lease: t.Lease})
	}
}

// abandon gives back what was taken before err, and returns the error of the whole call. It does not wait
// long for a server that has failed: the releases go on in the background.
func (s *Locks) abandon(err error) error {
	for _, k := range slices.Backward(s.locks) {
		if lost := k.ownLoss(); lost != nil {
			err = lost
		}
	}
	_ = s.releaseBy((*Lock).releaseUnused)
	return err
}

// Context returns the context to work under. It ends when the first of the locks does, and after a loss its
// cause is the *LostError that names the key. It carries none of their tokens: see Lock.
func (s *Locks) Context() context.Context {
	if s == nil || s.ctx == nil {
		return notHeldContext
	}
	return s.ctx
}

// Err is nil only while all locks are valid now, see Lock.Err.
func (s *Locks) Err() error {
	var first error
	for _, k := range s.All() {
		err := k.Err()
		if errors.Is(err, ErrLost) { // which may have come after a cancellation
			return err
		}
		first = cmp.Or(first, err)
	}
	return cmp.Or(first, context.Cause(s.Context()))
}

// All returns the locks, in the order of their keys. To release one of them ends the context of all.
func (s *Locks) All() []*Lock {
	if s == nil {
		return nil
	}
	return slices.Clone(s.locks)
}

// Lock returns the lock of one key, for its Token, Claim or Slot; nil if it is not among them.
func (s *Locks) Lock(key string) *Lock {
	for _, k := range s.All() {
		if k.Key() == key {
			return k
		}
	}
	return nil
}

// Token returns the fencing token of one key; 0 without WithFencing, or if it is not among them.
func (s *Locks) Token(key string) fencing.Token { return s.Lock(key).Token() }

// Release ends the context and gives back each lock by itself, side by side, as Lock.Release does: one that
// was lost keeps none of the others. It returns their errors, joined.
func (s *Locks) Release() error {
	if s == nil || s.ctx == nil {
		return ErrNotHeld
	}
	return s.releaseBy((*Lock).Release)
}

func (s *Locks) releaseBy(release func(*Lock) error) error {
	s.cancel(ErrReleased)
	errs := make([]error, len(s.locks))
	var wg sync.WaitGroup
	for i, k := range s.locks {
		wg.Go(func() { errs[i] = release(k) }) // ends within releaseLimit
	}
	wg.Wait()
	if errs = slices.DeleteFunc(errs, func(err error) bool { return errors.Is(err, ErrNotHeld) && !errors.Is(err, ErrLost) }); len(errs) == 0 {
		return ErrNotHeld // all were released before
	}
	return errors.Join(errs...)
}

// locksContext is the context of the last of several locks, as that of all.
type locksContext struct {
	context.Context
	locks []*Lock
}

func (c *locksContext) String() string { return fmt.Sprint(c.Context) }

func (c *locksContext) Err() error {
	for _, k := range c.locks {
		if k.Context().Err() != nil {
			<-c.Done() // it descends from that context, whose end may still be on its way
			break
		}
	}
	return c.Context.Err()
}

// Value hides the token of the last key, which would be shown to the resources of the others. Locks without
// tokens pass on that of an outer lock, as a single one does.
func (c *locksContext) Value(key any) any {
	v := c.Context.Value(key)
	if _, isClaim := v.(fencing.Claim); isClaim && slices.ContainsFunc(c.locks, func(k *Lock) bool { return k.Token() != 0 }) {
		return nil
	}
	return v
}
