package holdfasttest

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"slices"
	"time"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/store"
)

// process calls the methods of a store as the Locker of a process would: one that dies when
// it is not called any more, because nothing renews what it has.
type process struct {
	*suite
	store  holdfast.Store
	owner  string // of its latest acquisition
	over   bool   // that has ended: the next has another owner
	asked  int
	tokens bool
	kind   holdfast.Kind
}

func (s *suite) process() *process {
	s.t.Helper()
	return &process{suite: s, store: s.locker().Store(), owner: newOwner()}
}

func newOwner() string { return "suite/" + rand.Text() }

func (p *process) lease(ttl time.Duration) holdfast.Lease {
	return holdfast.Lease{Key: p.key, Owner: p.owner, TTL: ttl, Kind: p.kind}
}

func (p *process) request(ttl time.Duration) holdfast.Request {
	if p.over {
		p.owner, p.asked, p.over = newOwner(), 0, false
	}
	p.asked++
	return holdfast.Request{Lease: p.lease(ttl), Attempt: p.asked, Contended: p.asked > 1, Fencing: p.tokens}
}

// definite reports whether err is an answer of the service.
func definite(err error) bool {
	return err == nil || errors.Is(err, holdfast.ErrNotAcquired) || errors.Is(err, holdfast.ErrLost)
}

// settled repeats what has failed without an answer, and returns the definite answer: nil, or
// that somebody else has the lock.
func (p *process) settled(what string, ask func(context.Context) error) error {
	p.t.Helper()
	for end := time.Now().Add(p.patience()); ; time.Sleep(p.TTL / 100) {
		ctx, cancel := context.WithTimeout(p.t.Context(), p.patience())
		err := ask(ctx)
		cancel()
		if definite(err) {
			return err
		}
		if time.Now().After(end) {
			p.t.Fatalf("%s: %v", what, err)
		}
	}
}

// tries makes one attempt, and reports whether it has the lock.
func (p *process) tries(ttl time.Duration) (g holdfast.Grant, ok bool) {
	p.t.Helper()
	err := p.settled("Acquire", func(ctx context.Context) (err error) {
		g, err = p.store.Acquire(ctx, p.request(ttl))
		return err
	})
	if err == nil {
		p.owner = cmp.Or(g.Owner, p.owner)
	}
	return g, err == nil
}

// takes takes the lock anew, which is free, or will be, and returns when it had asked for it.
func (p *process) takes(ttl time.Duration) (sent time.Time, g holdfast.Grant) {
	p.t.Helper()
	p.over = true
	ok := false
	p.eventually("the lock is free", func() bool {
		sent = time.Now()
		g, ok = p.tries(ttl)
		return ok
	})
	if !ok {
		p.t.FailNow()
	}
	return sent, g
}

func (p *process) renews(ttl time.Duration) error {
	p.t.Helper()
	return p.settled("Renew", func(ctx context.Context) error {
		return p.store.Renew(ctx, []holdfast.Lease{p.lease(ttl)})[0]
	})
}

func (p *process) extends(ttl time.Duration) error {
	p.t.Helper()
	return p.settled("Extend", func(ctx context.Context) error { return p.store.Extend(ctx, p.lease(ttl)) })
}

func (p *process) releases(keep time.Duration) error {
	p.t.Helper()
	p.over = true
	l := p.lease(p.TTL)
	l.Keep = keep
	return p.settled("Release", func(ctx context.Context) error { return p.store.Release(ctx, l) })
}

// keeps reports whether the store does not refuse a setting.
func (p *process) keeps(c holdfast.CallSettings) bool {
	c.TTL = p.TTL
	s, ok := p.store.(store.CallChecker)
	return !ok || s.CheckCall(c) == nil
}

// lost asserts that err is a *LostError. Only of a lock that nobody has the reason matters: a
// Release that is repeated finds it gone by its own doing. What others have may look so too, while
// they take it on several servers.
func (s *suite) lost(what string, err error, free bool) {
	s.t.Helper()
	var lost *holdfast.LostError
	if !errors.As(err, &lost) {
		s.t.Errorf("%s: %v, want a *LostError", what, err)
	} else if lost.Reason != holdfast.LostGone && (free || lost.Reason != holdfast.LostTaken) {
		s.t.Errorf("%s: a *LostError whose reason is %q, want LostGone or LostTaken, whichever it is", what, lost.Reason)
	}
}

// owners: nobody but its owner can renew, extend or release a lock, and a late call of an
// earlier owner changes nothing.
func owners(s *suite) {
	mine, other := s.process(), s.process()
	s.lost("Release of a free lock", other.releases(0), true)
	mine.takes(4 * s.TTL)
	s.lost("Renew by another", other.renews(s.TTL), false)
	s.lost("Extend by another", other.extends(s.TTL), false)
	s.lost("Release by another", other.releases(0), false)
	free := mine.lease(s.TTL)
	free.Key += "-free"
	var results []error
	_ = mine.settled("Renew of 3 leases", func(ctx context.Context) error {
		results = mine.store.Renew(ctx, []holdfast.Lease{free, mine.lease(s.TTL), other.lease(s.TTL)})
		return errors.Join(slices.DeleteFunc(slices.Clone(results), definite)...)
	})
	if len(results) != 3 {
		s.t.Fatalf("Renew of 3 leases: %d results", len(results))
	}
	s.lost("Renew of a free lock", results[0], true)
	s.lost("Renew by another, with others", results[2], false)
	s.noError("Renew by the owner, with others", results[1])
	s.noError("by the owner", errors.Join(mine.renews(s.TTL), mine.extends(4*s.TTL), mine.releases(0)))
	other.takes(4 * s.TTL)
	s.lost("late Renew", mine.renews(s.TTL), false)
	_ = mine.releases(0) // a store may remember that it was released before, or not
	s.noError("after a late Release by another", other.releases(0))
}

// acquireAgain: an attempt that is repeated, because its answer was lost, finds the lock its
// own, with the same token, and does not shorten the lease.
func acquireAgain(s *suite) {
	mine, other := s.process(), s.process()
	if _, ok := mine.store.(store.SelfCleaner); ok {
		s.t.Log("each attempt stands for itself (SettlesAcquires)")
		return
	}
	mine.tokens = mine.keeps(holdfast.CallSettings{Fencing: true})
	s.usually("a second Acquire does not shorten the lease", func() bool {
		sent, first := mine.takes(4 * s.TTL)
		again, ok := mine.tries(s.TTL)
		if !ok {
			s.t.Fatal("a second Acquire of the same owner was refused")
		}
		if again.Token != first.Token {
			s.t.Errorf("a second Acquire of the same owner got token %d, the first %d", again.Token, first.Token)
		}
		if again.Left < 0 || again.Left > 4*s.TTL {
			s.t.Errorf("Left is %v of %v", again.Left, 4*s.TTL)
		}
		time.Sleep(3 * s.TTL / 2)
		_, free := other.tries(s.TTL)
		if free {
			_ = other.releases(0)
		}
		if err := mine.releases(0); err != nil && !free {
			s.t.Errorf("Release: %v", err)
		}
		return !free || time.Since(sent) > 4*s.TTL
	})
	s.key += "-released"
	mine.takes(4 * s.TTL)
	mine.tries(4 * s.TTL)
	_ = mine.releases(0)
	if _, ok := other.tries(s.TTL); !ok {
		s.t.Error("after two Acquires one Release does not free the lock")
	}
	_ = other.releases(0)
}

// least is how long a lease lasts at least: clocks may differ by a hundredth.
func least(lease time.Duration) time.Duration { return lease - lease/100 - 2*time.Millisecond }

// inTime asserts that a call for a lease, asked for at sent, has succeeded. It returns false instead if the
// machine was so slow that the lease has ended first.
func (s *suite) inTime(what string, err error, sent time.Time, lease time.Duration) bool {
	s.t.Helper()
	if lived := time.Since(sent); errors.Is(err, holdfast.ErrLost) && lived >= least(lease) {
		s.t.Logf("%s has come after %v of a lease of %v", what, lived, lease)
		return false
	}
	s.noError(what, err)
	return true
}

// whileHeld takes the lock for a lease, asserts that call succeeds before that ends, and returns when it was made.
func (p *process) whileHeld(what string, lease time.Duration, call func() error) (sent time.Time) {
	p.t.Helper()
	p.usually(what+" succeeds before the lease ends", func() bool {
		taken, _ := p.takes(lease)
		sent = time.Now()
		return p.inTime(what, call(), taken, lease)
	})
	return sent
}

// outlives asserts that a lock whose lease was set by a request at sent is not free before
// it has ended, and takes it with p.
func (p *process) outlives(what string, sent time.Time, lease time.Duration) (end time.Time) {
	p.t.Helper()
	p.takes(p.TTL)
	end = time.Now()
	if lived := end.Sub(sent); lived < least(lease) {
		p.t.Errorf("%s: the lock was free after %v of %v", what, lived, lease)
	}
	_ = p.releases(0)
	return end
}

// leaseHasEnded asserts that a lease of one unit, asked for at sent, may have ended by now.
func (s *suite) leaseHasEnded(sent time.Time) {
	s.t.Helper()
	if lived := time.Since(sent); lived < least(s.TTL) {
		s.t.Errorf("a lease of %v has ended after %v", s.TTL, lived)
	}
}

// renew: it makes what is left of a lease longer, and never shorter.
func renew(s *suite) {
	mine, other := s.process(), s.process()
	sent := mine.whileHeld("Renew", s.TTL, func() error { return errors.Join(mine.renews(2*s.TTL), mine.renews(s.TTL/2)) })
	other.outlives("after Renew", sent, 2*s.TTL)
	s.lost("Renew of what has ended", mine.renews(s.TTL), false)
	// The other's release may still be in flight to a minority of several servers.
	s.eventually("Renew of what has ended fails with LostGone", func() bool {
		lost, ok := errors.AsType[*holdfast.LostError](mine.renews(s.TTL))
		return ok && lost.Reason == holdfast.LostGone
	})
}

// extend: it sets what is left of a lease, also to less.
func extend(s *suite) {
	mine, other := s.process(), s.process()
	sent := mine.whileHeld("Extend", s.TTL/2, func() error { return mine.extends(3 * s.TTL / 2) })
	other.outlives("after Extend to more", sent, 3*s.TTL/2)
	s.usually("after Extend to less the lock ends sooner", func() bool {
		first, _ := mine.takes(4 * s.TTL)
		sent := time.Now()
		if !s.inTime("Extend", mine.extends(s.TTL), sent, s.TTL) { // a try whose answer came too late has started it
			return false
		}
		end := other.outlives("after Extend to less", sent, s.TTL)
		_ = mine.releases(0) // a part of several servers may not have heard of the Extend
		return end.Sub(first) < 3*s.TTL
	})
}

// expiry: the lock of a process that has died is free when its lease has ended, and not
// before. A waiter gets it.
func expiry(s *suite) {
	dead, l := s.process(), s.locker(s.lasting())
	sent, _ := dead.takes(s.TTL)
	k := s.hold(l)
	s.leaseHasEnded(sent)
	s.lost("Renew by the dead", dead.renews(s.TTL), false)
	s.release(k)
}

// minHold: a lock that is released with Keep stays for that time, and is not its owner's.
func minHold(s *suite) {
	mine, other := s.process(), s.process()
	keep := 3 * s.TTL / 2
	if !mine.keeps(holdfast.CallSettings{MinHold: keep}) {
		s.t.Log("WithMinHold is refused")
		return
	}
	sent := mine.whileHeld("Release with Keep", s.TTL, func() error { return errors.Join(mine.releases(keep), mine.releases(keep)) })
	s.lost("Renew after Release with Keep", mine.renews(4*s.TTL), false)
	var err error
	s.eventually("Release after Release with Keep is an error", func() bool { // and no repetition of what is under way yet
		err = mine.releases(0)
		return err != nil
	})
	s.lost("Release after Release with Keep", err, false)
	other.outlives("after Release with Keep", sent, keep)
}
