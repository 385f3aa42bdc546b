package holdfasttest

import (
	"context"
	"errors"

	"github.com/holdfast-go/holdfast"
)

// faulty is a store with a fault, on virtual time: a fault replaces one of its functions.
type faulty struct {
	*store
	acquire    func(context.Context, holdfast.Request) (holdfast.Grant, error)
	renew      func(context.Context, []holdfast.Lease) []error
	extend     func(context.Context, holdfast.Lease) error
	release    func(context.Context, holdfast.Lease) error
	await      func(context.Context, holdfast.Request) error
	check      func(holdfast.CallSettings) error
	guarantees func(holdfast.CallSettings) holdfast.Guarantees
}

// newFaulty returns s, without a fault yet.
func newFaulty(s *store) *faulty {
	return &faulty{s, s.Acquire, s.Renew, s.Extend, s.Release, s.Await, s.CheckCall, s.Guarantees}
}

func (f *faulty) Acquire(ctx context.Context, r holdfast.Request) (holdfast.Grant, error) {
	return f.acquire(ctx, r)
}

func (f *faulty) Renew(ctx context.Context, leases []holdfast.Lease) []error {
	return f.renew(ctx, leases)
}

func (f *faulty) Extend(ctx context.Context, l holdfast.Lease) error { return f.extend(ctx, l) }

func (f *faulty) Release(ctx context.Context, l holdfast.Lease) error { return f.release(ctx, l) }

func (f *faulty) Await(ctx context.Context, r holdfast.Request) error { return f.await(ctx, r) }

func (f *faulty) CheckCall(c holdfast.CallSettings) error { return f.check(c) }

func (f *faulty) Guarantees(c holdfast.CallSettings) holdfast.Guarantees { return f.guarantees(c) }

// with runs fn on the lock of a key.
func (f *faulty) with(key string, fn func(*lock)) {
	f.mu.Lock()
	defer f.mu.Unlock()
	fn(f.lock(key))
}

// as returns a lease as if it were that of whoever has the lock.
func (f *faulty) as(l holdfast.Lease) holdfast.Lease {
	f.with(l.Key, func(x *lock) { l.Owner = ownerOf(x) })
	return l
}

func ownerOf(l *lock) string {
	if len(l.holders) == 0 {
		return ""
	}
	return l.holders[0].owner
}

func (f *faulty) renewOne(ctx context.Context, l holdfast.Lease) error {
	return f.store.Renew(ctx, []holdfast.Lease{l})[0]
}

// beforeAcquire is the fault of a store that changes a request, or the lock, before each attempt.
func beforeAcquire(change func(*holdfast.Request, *lock)) func(*faulty) {
	return func(f *faulty) {
		f.acquire = func(ctx context.Context, r holdfast.Request) (holdfast.Grant, error) {
			f.with(r.Key, func(l *lock) { change(&r, l) })
			return f.store.Acquire(ctx, r)
		}
	}
}

// afterAcquire is the fault of a store that changes each grant.
func afterAcquire(change func(*holdfast.Grant)) func(*faulty) {
	return func(f *faulty) {
		f.acquire = func(ctx context.Context, r holdfast.Request) (holdfast.Grant, error) {
			g, err := f.store.Acquire(ctx, r)
			change(&g)
			return g, err
		}
	}
}

// refuseWith is the fault of a store that gives this answer for a lock that is held.
func refuseWith(answer error) func(*faulty) {
	return func(f *faulty) {
		f.acquire = func(ctx context.Context, r holdfast.Request) (holdfast.Grant, error) {
			g, err := f.store.Acquire(ctx, r)
			if errors.Is(err, holdfast.ErrNotAcquired) {
				err = answer
			}
			return g, err
		}
	}
}

// renewEach is the fault of a store that does this in place of renewing a lease.
func renewEach(do func(context.Context, *faulty, holdfast.Lease) error) func(*faulty) {
	return func(f *faulty) {
		f.renew = func(ctx context.Context, leases []holdfast.Lease) (errs []error) {
			for _, l := range leases {
				errs = append(errs, do(ctx, f, l))
			}
			return errs
		}
	}
}
