package holdfast

import (
	"context"
	"errors"
	"math/rand/v2"
	"time"

	"github.com/holdfast-go/holdfast/internal/bound"
	"github.com/holdfast-go/holdfast/internal/contract"
	"github.com/holdfast-go/holdfast/internal/refusal"
	"github.com/holdfast-go/holdfast/internal/schedule"
	"github.com/holdfast-go/holdfast/internal/turns"
	"github.com/holdfast-go/holdfast/store/clock"
)

// minLook is the least time between two looks of a waiter at who has the lock.
const minLook = time.Second

// storePlace is a place in the queue of a store that has Await.
//
// Invariant: of one acquisition at most one Await is under way, and no Acquire with it. One
// that comes back when nobody waits for it any more is followed by a Release, which gives
// up the place that it may have left.
type storePlace struct {
	store   awaiter
	k       *Lock
	values  context.Context
	request Request

	lastSeen        contract.LastSeen
	quick, failures int // calls of Await in a row that have returned at once, or failed
}

func (p *storePlace) Leave() contract.LastSeen { return contract.LastSeen{Failure: p.lastSeen.Failure} }

func (p *storePlace) Await(ctx context.Context, last error) error {
	p.lastSeen.Record(last)
	start := clock.Now()
	err := p.await(ctx)
	p.request.Attempt++
	if held, ok := errors.AsType[*HeldError](err); ok && held.Full || isFinal(err) {
		return err
	}
	if p.quick++; clock.Now().Sub(start) >= schedule.FirstPause {
		p.quick = 0
	}
	if p.failures++; err == nil {
		p.failures = 0
	} else {
		p.lastSeen.Record(err)
	}
	// A store that says "now" again and again must not be asked in a loop.
	if n := max(p.failures, p.quick-turns.MaxQuickTries); n > 0 {
		bound.Sleep(ctx, schedule.Pause(n))
	}
	return context.Cause(ctx)
}

// await makes one call. It returns nil when it is the waiter's turn, time for a look, or wait has ended.
func (p *storePlace) await(wait context.Context) error {
	k, r, limit := p.k, p.request, p.look()
	ctx := bound.New(p.values, wait, nil, limit)
	defer ctx.End()
	silent := clock.Now().Add(limit + attemptLimit)
	answer := make(chan error, 1)
	k.setAwaiting(true)
	k.l.group.Start(func() { // ends with the store's answer, which is to come when ctx ends
		err := refusal.Contain(func() error { return p.store.Await(ctx, r) })
		k.setAwaiting(false)
		answer <- err
	})
	select {
	case err := <-answer:
		if ctx.Err() == nil || isFinal(err) {
			return err
		}
	case <-wait.Done():
		if clock.Now() >= silent { // it ignores its context
			return &contract.NoAnswerError{Limit: attemptLimit}
		}
	}
	return nil
}

// look is how long a waiter stays in the queue before it asks who has the lock by now: for
// the error at the end of the wait, and in case the store has missed its turn. Those that
// were refused together do not ask together.
func (p *storePlace) look() time.Duration {
	d := p.request.TTL
	if held := p.lastSeen.Held; held != nil && held.TTL > 0 {
		d = held.TTL
	}
	d = max(d, minLook)
	return d + rand.N(d/4)
}

// setAwaiting notes whether an Await is under way. One that has outlived its acquisition gives up the place.
func (k *Lock) setAwaiting(awaiting bool) {
	k.l.mu.Lock()
	defer k.l.mu.Unlock()
	if k.awaiting = awaiting; k.stage == gone {
		k.l.settlePlace(k)
	}
}
