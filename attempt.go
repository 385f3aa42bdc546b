package holdfast

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/holdfast-go/holdfast/fencing"
	"github.com/holdfast-go/holdfast/internal/contract"
	"github.com/holdfast-go/holdfast/internal/lease"
	"github.com/holdfast-go/holdfast/internal/plain"
	"github.com/holdfast-go/holdfast/internal/redis/redisstore"
	"github.com/holdfast-go/holdfast/internal/refusal"
	"github.com/holdfast-go/holdfast/store/clock"
)

// A wait below briefWait, such as the rest of a budget, is too short to bound an attempt that may have to
// connect. Its first attempt gets briefAttempt.
const (
	briefWait    = 100 * time.Millisecond
	briefAttempt = 500 * time.Millisecond
)

// errWaitOver ends a wait by WithWait.
var errWaitOver = errors.New("wait over")

// errUnconfirmed ends an attempt that has found only the rest of a lease, and could not renew it in time.
var errUnconfirmed = errors.New("the lease ended before it could be renewed")

// acquisition is one call of Acquire, TryAcquire or Attach. It belongs to its goroutine.
type acquisition struct {
	l         *Locker
	ctx       context.Context
	parent    context.Context // of the lock's context, if AcquireAll has made one; see lockParent
	scoped    bool            // see Lock.scoped
	k         *Lock
	start     clock.Instant
	end       clock.Instant        // of WithWait; 0: none
	finishing bool                 // the Locker is shutting down, and this flow holds one of its locks
	from      *string              // of Attach, see call.from
	taken     *takenLock           // of AcquireAll
	follower  *redisstore.Follower // of Lead on one Redis
	attempts  int

	lastSeen  contract.LastSeen
	earlier   error // a failure before the latest refusal
	unknown   bool  // an attempt may have taken the lock without our knowing
	queued    bool  // it may have a place in the store's queue
	described bool  // the labels were written with the grant
}

// takenLock is the outcome of an attempt that was made together with others.
type takenLock struct {
	Lease
	token fencing.Token
	sent  clock.Instant
	err   error

	repeated bool // see Grant.Repeated
}

// begin starts the time of WithWait, unless it runs already.
func (a *acquisition) begin(wait bool) {
	if a.start == 0 {
		a.start = clock.Early()
	}
	if d := a.k.config.wait; wait && d > 0 {
		a.end = capAt(a.start, d)
	}
}

// makeAttempt makes one attempt. c has only the fields that are special to it; completeCall fills in the
// rest. It returns nil when the lock is held, and in the watchdog's care.
func (a *acquisition) makeAttempt(c call) error {
	sent := clock.Early()
	if c.hints.About = a.k.config.description; !a.completeCall(&c, sent) {
		return errWaitOver
	}
	a.attempts++
	g, err := a.l.run(&c)
	a.unknown = a.unknown || g.Repeated
	switch {
	case err != nil:
		return a.failed(err)
	case c.place != nil:
		return a.acceptFromQueue(g, sent)
	}
	if err = a.accept(g, sent, false); err == nil {
		a.described = c.from == nil && g.Left == 0 && !a.queued && c.request.Exclusive()
		return nil
	}
	if g.Owner != "" { // the next attempt will have another
		a.l.settleOwner(c.request.Lease, g.Owner)
	} else { // the store holds it for us, so it must be released
		a.unknown = true
	}
	return a.failed(err)
}

// completeCall fills in a call that is sent now, and reports whether there is time for it. An answer that
// comes when the validity has passed is of no use.
func (a *acquisition) completeCall(c *call, now clock.Instant) bool {
	cfg := a.k.config
	c.lock, c.caller, c.stop, c.from = a.k, a.ctx, a.ctx.Done(), a.from
	c.request = a.newRequest(c.request.Contended)
	c.request.Attempt++
	c.closes = true
	if c.limit = attemptLimit; cfg.replicas > 0 {
		c.limit += cfg.replicaLimit
	}
	c.limit = min(c.limit, cfg.validity(a.k.ttl), a.timeLeft(now, a.attempts == 0))
	return c.limit > 0
}

// timeLeft returns what is left of the wait for a call, which may belong to the first attempt.
func (a *acquisition) timeLeft(now clock.Instant, first bool) time.Duration {
	switch {
	case a.end == 0:
		return Unlimited
	case first && a.isBrief(now):
		return briefAttempt
	}
	return a.end.Sub(now)
}

func (a *acquisition) isBrief(now clock.Instant) bool {
	return a.end != 0 && a.end.Sub(now) < briefWait-time.Millisecond
}

func (a *acquisition) newRequest(contended bool) Request {
	cfg := a.k.config
	r := Request{
		Lease: a.k.lease(), Attempt: a.attempts, Contended: contended, Fencing: cfg.fencing, ClockFloor: cfg.counterExpires,
		MaxWaiters: cfg.maxWaiters, Replicas: cfg.replicas, ReplicaLimit: cfg.replicaLimit,
	}
	if cfg.leads {
		r.Announcement = cfg.announcement
	}
	return r
}

// failed notes why an attempt has failed, and returns that.
func (a *acquisition) failed(err error) error {
	_, held := errors.AsType[*HeldError](err)
	switch {
	case held:
		a.earlier = cmp.Or(a.lastSeen.Failure, a.earlier)
		a.lastSeen.Record(err)
	case !errors.Is(err, ErrInvalid): // else nothing was sent
		a.unknown = a.unknown || !a.l.settlesAcquires()
		// An attempt that the end of the wait has cut short does not outweigh what was known.
		if !a.timeIsUp() || a.lastSeen.Failure == nil && (a.lastSeen.Held == nil || a.lastSeen.Outdated()) {
			a.lastSeen.Record(err)
		}
	}
	return err
}

// timeIsUp reports whether the caller's time has ended.
func (a *acquisition) timeIsUp() bool {
	return a.ctx.Err() != nil || a.end != 0 && clock.Now() >= a.end
}

// acceptFromQueue is accept for a lock that the queue has granted. Replicas must acknowledge it first, and
// a lease that nothing renews must not be shortened by the wait.
func (a *acquisition) acceptFromQueue(g Grant, sent clock.Instant) error {
	cfg := a.k.config
	if cfg.replicas > 0 {
		return a.makeAttempt(call{request: Request{Contended: true}})
	}
	err := a.accept(g, sent, cfg.noRenewal)
	switch {
	case errors.Is(err, errUnconfirmed): // the next waiter has it, or soon will
		return &HeldError{}
	case err != nil && !errors.Is(err, errWaitOver):
		return a.failed(err)
	}
	return err
}

// accept takes the grant of a call that was sent at sent. A lease that began earlier, with a hand-over or with
// an attempt whose reply was lost, is renewed first: always if exact, and else unless nearly all of it is left.
func (a *acquisition) accept(g Grant, sent clock.Instant, exact bool) error {
	if g.Left == 0 {
		return a.grant(g, sent)
	}
	cfg, now := a.k.config, clock.Early()
	start := lease.Began(sent, g.Left, cfg.ttl)
	if !exact && cfg.terms().Fresh(start, cfg.ttl, now) {
		return a.grant(g, start)
	}
	c := call{op: opRenew} // not an Extend, which, running late, would undo a longer one
	if !a.completeCall(&c, now) {
		return errWaitOver
	}
	c.request.Owner = cmp.Or(g.Owner, c.request.Owner)
	_, err := a.l.run(&c)
	if err != nil && !errors.Is(err, ErrLost) {
		return err
	}
	// If the lease has ended in between, this may be a later one with another token.
	if err != nil || clock.Now() >= sent.Add(g.Left-cfg.driftOf(g.Left)) {
		return errUnconfirmed
	}
	return a.grant(g, now)
}

// grant makes the lock live, with a full lease that began no earlier than sent: from here on the watchdog cares for it.
//
// Invariant: a lock is live only if its validity has not ended, its parent
// context has not ended, the Locker is not closed, and it has the token that was asked for;
// otherwise what was taken is given back.
func (a *acquisition) grant(g Grant, sent clock.Instant) error {
	l, k, cfg := a.l, a.k, a.k.config
	owner := cmp.Or(g.Owner, k.owner)
	parent, err := a.adopt(g, owner)
	if err != nil {
		return err
	}
	k.ctx, k.cancel = context.WithCancelCause(parent)
	if cfg.withoutCancel && a.parent == nil {
		cancelOnOuterLoss(a.ctx, k.ctx, k.cancel)
	}
	err = a.ctx.Err() // whose code may be the user's, so not under l.mu
	now := clock.Now()
	l.mu.Lock()
	k.since, k.holdEnd = now, capAt(now, cfg.maxHoldOf(k.ttl))
	k.until.Store(int64(cfg.validUntil(sent, k.ttl, k.holdEnd)))
	switch {
	case a.barred():
		err = ErrClosed
	case err != nil:
	case now >= k.validUntil():
		err = errTooLate
	default:
		l.acquiring.Remove(k)
		k.owner, k.stage, k.attemptMayRun = owner, live, k.attemptMayRun || a.unknown
		l.arm(k, sent.Add(k.renewEvery()))
	}
	l.mu.Unlock()
	if err != nil {
		k.cancel(err)
	}
	return err
}

// adopt gives the lock the token and the slots of a grant, and returns the parent of its context.
func (a *acquisition) adopt(g Grant, owner string) (context.Context, error) {
	k, cfg, parent := a.k, a.k.config, a.lockParent()
	if cfg.kind.Limit > 0 {
		if g.Slots == nil || len(*g.Slots) != cfg.kind.Places {
			return nil, refusal.Final(errors.New("the store has granted places without their slots"))
		}
		k.member.Store(&membership{kind: cfg.kind, slots: *g.Slots})
	}
	switch k.token = g.Token; {
	case !cfg.fencing:
		return parent, nil
	case g.Token <= 0:
		return nil, refusal.Final(errors.New("the store has granted the lock without a fencing token"))
	case cfg.kind.Shared:
		return fencing.WithClaim(parent, readersClaim(g.Token)), nil
	case a.from != nil:
		owner = *a.from
	}
	return fencing.WithClaim(parent, fencing.Claim{Token: g.Token, Owner: owner}), nil
}

// lockParent returns the context that the lock's context is derived from.
func (a *acquisition) lockParent() context.Context {
	switch {
	case a.parent != nil:
		return a.parent
	case a.k.config.withoutCancel:
		return withoutCancel(a.ctx)
	}
	return a.ctx
}

// barred reports whether the Locker gives this caller no lock any more. During Shutdown a holder may still
// take the locks that it needs to finish.
func (a *acquisition) barred() bool {
	return a.l.serving.Err() != nil && (!a.finishing || a.l.open.Err() != nil)
}

// report makes the caller's error of the last one.
func (a *acquisition) report(verb string, err error) error {
	switch {
	case errors.Is(err, ErrClosed) || a.barred() && !isFinal(err):
		return ErrClosed
	case errors.Is(err, ErrInvalid) || errors.Is(err, ErrDeadlock):
		return err
	case a.lastSeen.Held == nil || a.lastSeen.Failure != nil:
		return withContext(a.ctx, unavailable(verb, a.k.Key(), cmp.Or(a.lastSeen.Failure, err)))
	}
	held := *a.lastSeen.Held // the store may give its own to others, too
	held.Key, held.Self = a.k.Key(), held.Holder == a.k.config.holder
	if age := clock.Early().Sub(a.lastSeen.Since); held.TTL > 0 && age >= time.Millisecond {
		held.TTL = max(0, held.TTL-age)
	}
	if err = &held; a.lastSeen.Detail != nil {
		err = &chain{fmt.Sprintf("%v: %v", err, plain.Error(a.lastSeen.Detail)), []error{err, opaqueContext{a.lastSeen.Detail}}}
	}
	if a.earlier != nil {
		err = &chain{fmt.Sprintf("%v (before: %v)", err, plain.Error(a.earlier)), []error{err, opaqueContext{a.earlier}}}
	}
	return withContext(a.ctx, err)
}
