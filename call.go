package holdfast

import (
	"context"
	"errors"
	"slices"
	"sync/atomic"
	"time"

	"github.com/holdfast-go/holdfast/internal/bound"
	"github.com/holdfast-go/holdfast/internal/contract"
	"github.com/holdfast-go/holdfast/internal/redis/queue"
	"github.com/holdfast-go/holdfast/internal/redis/redisstore"
	"github.com/holdfast-go/holdfast/internal/refusal"
)

// attemptLimit bounds one call to the store.
const attemptLimit = 5 * time.Second

// operation is what a call asks of the store.
type operation uint8

const (
	opAcquire operation = iota
	opRelease
	opExtend
	opRenew // of one lease, for a caller who waits for it
	opDetach
	opShare
	opOther // see call.other
)

// call is one request to the store, and its bounds.
type call struct {
	op      operation
	request Request
	lock    *Lock                       // nil: nobody's any more
	other   func(context.Context) error // what it writes may be read only if the call has succeeded

	caller context.Context // gives its values
	stop   <-chan struct{} // the caller gives up; may be nil
	limit  time.Duration
	closes bool // Close ends it

	// What only one Redis uses.
	hints redisstore.Hints
	place *queue.Place // an acquisition is the call of this waiter
	from  *string      // of Attach: the owner to take over from; afterwards, the owner in the lock's claim
	brief bool         // the lock that is released was held so briefly that a waiter is unlikely
}

// run makes a call and returns within its bounds, whatever the store does.
func (l *Locker) run(c *call) (g Grant, err error) {
	owner := context.Background()
	if c.closes {
		owner = l.open
	}
	ctx := bound.New(c.caller, owner, c.stop, c.limit)
	defer ctx.End()
	if l.callsInline {
		g, err = l.ask(ctx, c)
	} else {
		g, err = l.askInGoroutine(ctx, *c)
	}
	switch {
	case err == nil || ctx.Err() == nil || !contract.IsContextEnd(err):
		return g, err
	case errors.Is(ctx.Err(), context.DeadlineExceeded):
		return g, &contract.NoAnswerError{Limit: c.limit}
	}
	return g, errInterrupted
}

// ask calls the store.
func (l *Locker) ask(ctx context.Context, c *call) (g Grant, err error) {
	err = refusal.Contain(func() (err error) {
		switch r := c.request; {
		case c.op == opOther:
			err = c.other(ctx)
		case c.op == opShare:
			g, err = l.store.(sharer).Share(ctx, r)
		case c.op == opRelease && c.brief:
			err = l.redis.ReleaseBrief(ctx, r.Lease)
		case c.op == opRelease:
			err = l.store.Release(ctx, r.Lease)
		case c.op == opExtend:
			err = l.store.Extend(ctx, r.Lease)
		case c.op == opRenew:
			results, _ := l.askRenew(ctx, []Lease{r.Lease})
			err = results[0]
		case c.op == opDetach:
			err = l.redis.Detach(ctx, r.Lease, c.lock.Claim().Owner)
		case c.from != nil:
			g, *c.from, err = l.redis.Attach(ctx, r, *c.from)
		case c.place != nil:
			g, err = c.place.Call(ctx)
		case l.redis != nil:
			g, err = l.redis.AcquireWith(ctx, r, c.hints)
		default:
			g, err = l.store.Acquire(ctx, r)
		}
		return err
	})
	return g, err
}

// askRenew renews leases. It returns one result for each, and the indexes of those that have more left
// than their TTL.
func (l *Locker) askRenew(ctx context.Context, leases []Lease) (results []error, overlong []int) {
	err := refusal.Contain(func() error {
		if s, ok := l.store.(measurer); ok {
			results, overlong = s.RenewAndMeasure(ctx, leases)
		} else {
			results = l.store.Renew(ctx, leases)
		}
		if len(results) != len(leases) {
			return errors.New("store: wrong number of results")
		}
		return nil
	})
	if err != nil {
		return slices.Repeat([]error{err}, len(leases)), nil
	}
	return results, overlong
}

// askInGoroutine calls a store that may ignore its context. The answer is taken exactly once: by the
// caller, or by settleLate.
func (l *Locker) askInGoroutine(ctx context.Context, c call) (Grant, error) {
	var (
		g        Grant
		err      error
		taken    atomic.Bool
		answered = make(chan struct{})
	)
	l.group.Start(func() { // ends with the store's answer
		if g, err = l.ask(ctx, &c); taken.Swap(true) {
			l.settleLate(&c, g, err)
		}
		close(answered)
	})
	select {
	case <-answered:
	case <-ctx.Done():
		if !taken.Swap(true) {
			return Grant{}, ctx.Err()
		}
	}
	return g, err
}

// settleLate deals with an answer that its caller has given up on. A grant or a longer lease that nobody
// wants is given back. If the acquisition is still under way or has been granted since, that happens
// when it ends.
func (l *Locker) settleLate(c *call, g Grant, err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	switch k := c.lock; {
	case c.op == opExtend || c.op == opRenew:
		if err == nil && k.stage == gone && !k.release.done {
			l.settleLost(k)
		}
	case c.op != opAcquire, errors.Is(err, ErrNotAcquired), err != nil && l.settlesAcquires():
	case err == nil && g.Owner != "":
		l.settleOwner(c.request.Lease, g.Owner)
	case k.stage == gone:
		l.settleUnknown(k, false)
	default:
		k.attemptMayRun = true
	}
}
