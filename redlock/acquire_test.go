package redlock

import (
	"context"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/fencing"
	"github.com/holdfast-go/holdfast/internal/faultproxy"
	"github.com/holdfast-go/holdfast/internal/identity"
)

// Acquire returns with the majority, whatever becomes of its requests at the other two: held
// on their way, repeated, or answered late or never. When they run after the release that
// was sent for them, nothing stays on any instance.
func TestRequestOutlivesLock(t *testing.T) {
	for name, do := range map[string]faultproxy.Action{
		"held": faultproxy.HoldRequest(), "unanswered": faultproxy.HoldReply(),
		"lost": faultproxy.DropReplyAndClose(), "repeated": faultproxy.Duplicate(),
	} {
		for _, opts := range plainAndFenced {
			virtualCase(t, fmt.Sprint(name, len(opts)), 5, func(t *testing.T, x *fleet) {
				l := x.warm(x.locker(lasting(opts...)...))
				faults := x.proxies[3:].once(taking("k"), do)
				given := x.proxies[3:].once(releasing("k"), faultproxy.Delay(0))
				k := acquire(t, l, "k")
				faults.await(t)
				require.NoError(t, k.Release())
				given.await(t) // it has run there
				if name == "held" && len(opts) == 0 {
					x.awaitCall(4, "set", faults.lift)
				}
				faults.lift()
				x.clean(patience)
			})
		}
	}
}

// A majority that refuses decides at once, although the limit for one instance is long and
// two of them hang: with errors or because others have the lock; and so does one that agrees.
func TestRefusedEarly(t *testing.T) {
	virtual(t, 5, func(t *testing.T, x *fleet) {
		l := x.warm(x.locker(lasting(WithNodeTimeout(20 * time.Second))...))
		hang := x.proxies[3:].always(taking("k"), faultproxy.HoldRequest())
		for _, text := range []string{"NOAUTH Authentication required.", "NOPERM no permissions", "ERR unknown command"} {
			refuse := x.proxies[:3].always(taking("k"), faultproxy.Refuse(text))
			for _, wait := range []time.Duration{0, patience} {
				within(t, 4*time.Second, text, func() {
					err := acquireErr(t, l, "k", holdfast.WithWait(wait))
					require.ErrorIs(t, err, holdfast.ErrUnavailable)
					require.ErrorContains(t, err, text)
					require.ErrorAs(t, err, new(*QuorumError))
				})
			}
			refuse.lift()
		}
		x.foreignLockOn(0, 1, 2)
		within(t, 4*time.Second, "held", func() {
			err := tryErr(t, l, "k")
			require.ErrorIs(t, err, holdfast.ErrNotAcquired)
			require.ErrorAs(t, err, new(*QuorumError))
		})
		x.foreignLockOn()
		within(t, 4*time.Second, "free", func() { require.NoError(t, acquire(t, l, "k").Release()) })
		hang.lift()
		x.clean(patience)
	})
}

// Without a majority the error names each instance that did not agree, with the
// reason, and is nobody's context error; what the others gave is given back.
func TestNoMajority(t *testing.T) {
	virtual(t, 5, func(t *testing.T, x *fleet) {
		l := x.warm(x.locker(lasting(WithNodeTimeout(time.Second))...))
		full := x.proxies[2].Inject(faultproxy.Rule{Match: taking("k"), Do: faultproxy.Refuse("OOM command not allowed")})
		x.proxies[3].Down()
		x.proxies[4].Hang()
		err := tryErr(t, l, "k")
		requireUnavailable(t, err)
		require.NotErrorIs(t, err, context.DeadlineExceeded)
		q := as[*QuorumError](t, err)
		require.Equal(t, []int{2, 3, 3}, []int{q.Votes, q.Needed, len(q.Nodes)}, err)
		for i, n := range q.Nodes {
			require.Equal(t, 2+i, n.Index)
			require.Equal(t, x.proxies[2+i].Addr(), n.Addr)
			require.ErrorContains(t, err, n.Error())
		}
		require.ErrorContains(t, q.Nodes[0].Err, "OOM")
		require.True(t, as[interface{ Timeout() bool }](t, q.Nodes[2].Err).Timeout())
		full.Remove()
		require.NoError(t, x.proxies[3].Up())
		x.proxies[4].Heal()
		x.clean(patience)
	})
}

// A majority that agrees when the validity has already ended is an error; all is given
// back, long before the leases end, and another one gets the lock.
func TestMajorityTooLate(t *testing.T) {
	virtual(t, 5, func(t *testing.T, x *fleet) {
		l := x.warm(x.locker(lasting(WithNodeTimeout(5 * time.Second))...))
		x.proxies[:3].slow(400 * time.Millisecond)
		requireUnavailable(t, tryErr(t, l, "k", holdfast.WithMargin(29400*time.Millisecond))) // 0.3 s are left
		other := x.direct(lasting()...)
		within(t, patience/2, "another one", func() { require.NoError(t, acquire(t, other, "k").Release()) })
		x.clean(patience)
	})
}

// What somebody has on one instance, whichever, does not matter, and stays.
// What a failed attempt took is given back also where its answer was lost, and every
// instance that was asked is told. So is what runs long after that.
func TestRollback(t *testing.T) {
	virtual(t, 3, func(t *testing.T, x *fleet) {
		l, other := x.locker(lasting()...), x.direct(lasting()...)
		x.warm(l)
		for i := range x.servers {
			x.foreignLockOn(i)
			k := tryAcquire(t, l, "k")
			require.NoError(t, k.Release())
			// Both calls return with a majority. Their requests to the third instance must not meet the next step's faults.
			synctest.Wait()
			require.Equal(t, []int{i}, x.having("k", "x/1"))
		}
		x.foreignLockOn(0, 1)
		lost := x.proxies[2:].once(taking("k"), faultproxy.DropReplyAndClose())
		given := x.proxies.once(releasing("k"), faultproxy.Delay(0))
		require.ErrorIs(t, tryErr(t, l, "k"), holdfast.ErrNotAcquired)
		append(lost, given...).await(t)
		synctest.Wait()
		require.Equal(t, []int{0, 1}, x.having("k", "x/1"))
		x.foreignLockOn()
		x.clean(patience)

		late := x.proxies[1:].inject(faultproxy.Rule{Match: taking("k"), Times: 2, Do: faultproxy.HoldRequest()})
		require.ErrorIs(t, tryErr(t, l, "k"), holdfast.ErrUnavailable)
		x.clean(patience)
		x.awaitCall(2, "set", late.lift)
		require.NoError(t, acquire(t, other, "k").Release())
		x.clean(patience)
	})
}

// After split votes the error names the holder with most of them.
func TestSplitVotesAreNamed(t *testing.T) {
	virtual(t, 5, func(t *testing.T, x *fleet) {
		owner := identity.NewOwner("x")
		for i, value := range []string{identity.NewOwner("y"), owner, owner} {
			require.NoError(t, x.servers[i].Admin().Set(t.Context(), "k", value, time.Minute).Err())
		}
		err := tryErr(t, x.locker(lasting(WithNodeTimeout(5*time.Second))...), "k")
		require.ErrorIs(t, err, holdfast.ErrNotAcquired)
		held := as[*holdfast.HeldError](t, err)
		require.Equal(t, "x", held.Holder)
	})
}

func TestForeignValueIsNotShown(t *testing.T) {
	virtual(t, 3, func(t *testing.T, x *fleet) {
		const value = "q8Zr/0Xc1vN5+kLw3eTy9A=="
		x.servers.do(t, "set", "k", value)
		err := tryErr(t, x.locker(), "k")
		_, waited := x.locker().Acquire(t.Context(), "k", holdfast.WithWait(2*time.Second))
		for _, err := range []error{err, waited} {
			require.Empty(t, as[*holdfast.HeldError](t, err).Holder)
			require.ErrorContains(t, err, "a foreign value without expiry")
			require.NotContains(t, err.Error(), value[:4])
		}
	})
}

// Lockers that split the votes, because each instance hears another one of them first, all get
// the lock in the end, one after the other; also where no majority can come of the first try.
func TestSplitVotes(t *testing.T) {
	for n := 3; n <= 5; n++ {
		virtualCase(t, n, n, splitVotes)
	}
}

func splitVotes(t *testing.T, x *fleet) {
	var lockers []*holdfast.Locker
	for _, name := range []string{"0", "1", "2"} {
		lockers = append(lockers, x.warm(x.locker(lasting(holdfast.WithHolder(name))...)))
	}
	for round := range 6 {
		for i, p := range x.proxies {
			first := fmt.Sprint((i+round)%3, "/")
			p.Inject(faultproxy.Rule{Match: func(cmd []string) bool {
				return taking("k")(cmd) && !strings.HasPrefix(cmd[2], first) && !strings.HasPrefix(cmd[4], first)
			}, Times: 4, Do: faultproxy.DelayRequest(30 * time.Millisecond)})
		}
		var wg sync.WaitGroup
		var inside atomic.Int32
		for _, l := range lockers {
			wg.Go(func() { // ends when it has had the lock
				k, err := l.Acquire(context.Background(), "k", holdfast.WithWait(patience))
				if others := inside.Add(1) - 1; err != nil || others > 0 || k.Err() != nil {
					t.Error(err, others, k.Err())
				}
				inside.Add(-1)
				_ = k.Release()
			})
		}
		wg.Wait()
	}
	x.clean(patience)
}

// An Acquire that hangs on a majority ends at once with its context, its
// wait or Close, and the error tells which; what runs later is given back.
func TestAcquireInterrupted(t *testing.T) {
	virtual(t, 5, func(t *testing.T, x *fleet) {
		const soon = time.Second
		ends := []error{context.Canceled, context.DeadlineExceeded, holdfast.ErrUnavailable, holdfast.ErrClosed, holdfast.ErrNotAcquired}
		for i, how := range []string{"cancel", "deadline", "wait", "close"} {
			l := x.warm(x.locker(lasting(WithNodeTimeout(20 * time.Second))...))
			late := x.proxies[:3].once(taking(how), faultproxy.HoldRequest())
			ctx, cancel := context.WithCancel(t.Context())
			wait := patience
			switch how {
			case "deadline":
				ctx, cancel = context.WithTimeout(t.Context(), soon)
			case "wait":
				wait = soon
			}
			done := inBackground(func() error { return errOf(l.Acquire(ctx, how, holdfast.WithWait(wait))) })
			late.await(t)
			start := time.Now()
			switch how {
			case "cancel":
				cancel()
			case "close":
				go func() { _ = l.Close() }() // ends when what is late has run, or within its bound
			}
			err := <-done
			require.Less(t, time.Since(start), soon+3*time.Second)
			for j, end := range ends {
				require.Equal(t, i == j || j == 2 && how != "close", errors.Is(err, end), "%s: %v", how, err)
			}
			cancel()
			late.lift()
			x.clean(patience)
		}
	})
}

// Validity ends before any instance that gave its vote can let the key go, whatever the
// lease, and however slow each instance is.
func TestValidityWithinLeases(t *testing.T) {
	virtual(t, 5, func(t *testing.T, x *fleet) {
		l := x.warm(x.locker(WithDurableInstances(), holdfast.WithTTL(time.Minute), holdfast.WithoutRenewal()))
		for i := range 40 {
			ttl := time.Duration(float64(50*time.Millisecond) * math.Pow(1200, rand.Float64()))
			for _, p := range x.proxies { // each at its own speed
				p.Slow(rand.N(min(ttl/10, 20*time.Millisecond)))
			}
			k := acquire(t, l, fmt.Sprint("k", i), holdfast.WithTTL(ttl))
			require.LessOrEqual(t, time.Until(k.ValidUntil()), ttl-ttl/100-2*time.Millisecond-ttl/10)
			votes := 0
			for _, left := range x.ttls(k.Key()) {
				if valid := time.Until(k.ValidUntil()); left > 0 {
					require.LessOrEqual(t, valid, left+5*time.Millisecond)
					votes++
				}
			}
			require.True(t, votes >= 3 || k.Err() != nil, "%d have it, for %v", votes, ttl)
			_ = k.Release() // a short one may have ended
		}
	})
}

// Replies that a majority loses are not somebody else's lock, whatever the client
// repeats: an error, or the lock; and then it can be had.
func TestReplyLostOnMajority(t *testing.T) {
	virtual(t, 3, func(t *testing.T, x *fleet) {
		for _, retries := range []int{-1, 3} {
			l := x.warm(lockerOn(t, x.clients(func(o *redis.Options) { o.MaxRetries = retries }), lasting()...))
			lost := x.proxies[1:].once(taking("k"), faultproxy.DropReplyAndClose())
			k, err := l.TryAcquire(t.Context(), "k")
			require.True(t, err == nil || errors.Is(err, holdfast.ErrUnavailable) && !errors.Is(err, holdfast.ErrNotAcquired), err)
			lost.await(t)
			_ = k.Release()
			x.clean(patience)
			require.NoError(t, acquire(t, l, "k").Release())
		}
	})
}

// Whoever has won three of five soon has all, and loses none of it by the loss of one.
func TestWinnerGetsAll(t *testing.T) {
	virtual(t, 5, func(t *testing.T, x *fleet) {
		a, b := x.locker(lasting()...), x.direct(lasting()...)
		x.warm(a)
		late := x.proxies[3:].once(taking("k"), faultproxy.HoldRequest())
		k := acquire(t, a, "k")
		require.ErrorIs(t, tryErr(t, b, "k"), holdfast.ErrNotAcquired) // gets the other two, and gives them back
		x.everywhere(k)
		late.lift()
		require.NoError(t, x.servers[0].Admin().FlushAll(t.Context()).Err())
		require.ErrorIs(t, tryErr(t, b, "k"), holdfast.ErrNotAcquired)
		x.everywhere(k)
		require.NoError(t, k.Release())
		x.clean(patience)
	})
}

// Tokens grow from lock to lock, whoever takes it and whichever minority is away.
func TestTokensGrow(t *testing.T) {
	virtual(t, 5, func(t *testing.T, x *fleet) {
		fenced := func() *holdfast.Locker { return x.locker(lasting(holdfast.WithFencing())...) }
		lockers := []*holdfast.Locker{fenced(), fenced(), fenced()}
		last := fencing.Token(0)
		for i := range 30 {
			minority := x.only(rand.Perm(5)[:2]...).proxies
			minority.hang()
			k := acquire(t, lockers[i%3], "k")
			require.Greater(t, k.Token(), last)
			last = k.Token()
			require.NoError(t, k.Release())
			minority.heal()
		}
		x.clean(patience)
	})
}

// The release of a failed try may arrive late. If a later try had the same value, that would free its lock.
func TestEachTryOfEachAttemptHasItsOwnValue(t *testing.T) {
	virtual(t, 3, func(t *testing.T, x *fleet) {
		s, seen := storeOf(x.locker()), make(map[string]bool)
		r := holdfast.Request{Key: "k", Owner: identity.NewOwner("x")}
		for r.Attempt = 1; r.Attempt <= splitTries; r.Attempt++ {
			for try := 1; try <= splitTries; try++ {
				slots := newSlotSearch(r.Limit)
				value := s.propose(r, try, &slots, 0).value
				require.False(t, seen[value], "try %d of attempt %d repeats %q", try, r.Attempt, value)
				require.True(t, isTryOf(r.Owner, value), value)
				seen[value] = true
			}
		}
	})
}
