package holdfasttest

import (
	"context"
	"errors"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/store"
)

// faulty is a store with a fault, on virtual time: a fault replaces one of its functions.
type faulty struct {
	*client
	server     *Server
	acquire    func(context.Context, holdfast.Request) (holdfast.Grant, error)
	renew      func(context.Context, []holdfast.Lease) []error
	extend     func(context.Context, holdfast.Lease) error
	release    func(context.Context, holdfast.Lease) error
	await      func(context.Context, holdfast.Request) error
	check      func(holdfast.CallSettings) error
	guarantees func(holdfast.CallSettings) holdfast.Guarantees
	inspect    func(context.Context, string) (store.LockState, error)
	breakLock  func(context.Context, holdfast.Lease) error
}

// newFaulty returns a store on server, without a fault yet.
func newFaulty(server *Server) *faulty {
	s := server.newClient()
	return &faulty{s, server, s.Acquire, s.Renew, s.Extend, s.Release, s.Await, s.CheckCall, s.Guarantees, s.Inspect, s.Break}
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

func (f *faulty) Inspect(ctx context.Context, key string) (store.LockState, error) {
	return f.inspect(ctx, key)
}

func (f *faulty) Break(ctx context.Context, l holdfast.Lease) error { return f.breakLock(ctx, l) }

// state returns what the server has of a key, also while it hangs.
func (f *faulty) state(key string) store.LockState {
	for _, l := range f.server.table().All() {
		if l.Key == key {
			return l
		}
	}
	return store.LockState{}
}

// as returns a lease as if it were that of whoever has the lock.
func (f *faulty) as(l holdfast.Lease) holdfast.Lease {
	l.Owner = ""
	if holders := f.state(l.Key).Holders; len(holders) > 0 {
		l.Owner = holders[0].Owner
	}
	return l
}

// countPlaces is the fault of a store that ignores the limits of holders, and counts count(h) places for each.
func countPlaces(count func(store.Holder) int) func(*faulty) {
	return func(f *faulty) {
		f.acquire = func(ctx context.Context, r holdfast.Request) (holdfast.Grant, error) {
			taken := r.Places
			for _, h := range f.state(r.Key).Holders {
				taken += count(h)
			}
			if r.Limit > 0 && taken > r.Limit {
				return holdfast.Grant{}, &holdfast.HeldError{Key: r.Key}
			}
			r.Limit *= 10
			return f.client.Acquire(ctx, r)
		}
	}
}

func (f *faulty) renewOne(ctx context.Context, l holdfast.Lease) error {
	return f.client.Renew(ctx, []holdfast.Lease{l})[0]
}

// beforeAcquire is the fault of a store that changes a request before each attempt.
func beforeAcquire(change func(*holdfast.Request)) func(*faulty) {
	return func(f *faulty) {
		f.acquire = func(ctx context.Context, r holdfast.Request) (holdfast.Grant, error) {
			change(&r)
			return f.client.Acquire(ctx, r)
		}
	}
}

// afterAcquire is the fault of a store that changes each grant.
func afterAcquire(change func(*holdfast.Grant)) func(*faulty) {
	return func(f *faulty) {
		f.acquire = func(ctx context.Context, r holdfast.Request) (holdfast.Grant, error) {
			g, err := f.client.Acquire(ctx, r)
			change(&g)
			return g, err
		}
	}
}

// refuseWith is the fault of a store that gives this answer for a lock that is held.
func refuseWith(answer error) func(*faulty) {
	return func(f *faulty) {
		f.acquire = func(ctx context.Context, r holdfast.Request) (holdfast.Grant, error) {
			g, err := f.client.Acquire(ctx, r)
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
