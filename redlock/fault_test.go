package redlock

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/internal/faultproxy"
	"github.com/holdfast-go/holdfast/internal/quorum"
	"github.com/holdfast-go/holdfast/internal/redistest"
)

// troubles are faults of an instance, or of the way to it. Each returns what ends it; the last one takes the data away.
var troubles = map[string]func(x *fleet, i int) (heal func()){
	"hanging": func(x *fleet, i int) func() { x.proxies[i].Hang(); return x.proxies[i].Heal },
	"mute":    func(x *fleet, i int) func() { x.proxies[i].DropReplies(); return x.proxies[i].Heal },
	"slow":    func(x *fleet, i int) func() { x.proxies[i].Slow(time.Second); return func() { x.proxies[i].Slow(0) } },
	"cut": func(x *fleet, i int) func() {
		x.proxies[i].Down()
		return func() { require.NoError(x.t, x.proxies[i].Up()) }
	},
	"stopped": func(x *fleet, i int) func() { // it does later what it was sent
		held := inject(x.proxies[i:i+1], faultproxy.Rule{Do: faultproxy.HoldRequest()})
		return func() { lift(held) }
	},
	"killed": func(x *fleet, i int) func() { x.servers[i].Kill(); return x.servers[i].Restart },
}

// A minority that fails, in whatever way and at whatever stage of a lock's life, is not
// noticed: acquiring, renewing, extending and releasing succeed, nothing is lost, and when
// it is well again no key is left on any instance. Each takes a moment only.
func TestMinorityFails(t *testing.T) {
	for name, fault := range troubles {
		for size := 1; size <= 2; size++ {
			t.Run(fmt.Sprintf("%d %s", size, name), func(t *testing.T) {
				t.Parallel()
				virtual(t, 5, func(t *testing.T, x *fleet) {
					lost := holdfast.WithObserver(holdfast.Observer{Lost: func(_ string, err error) { t.Error(err) }})
					l := x.locker(lasting(lost)...)
					if size == 2 {
						l = x.locker(lasting(lost, holdfast.WithFencing())...)
					}
					held, ending := acquire(t, l, "held"), acquire(t, l, "ending")
					x.everywhere(held) // else one that has not recovered would make it a majority
					x.everywhere(ending)
					var heals []func()
					for _, i := range rand.Perm(5)[:size] {
						heals = append(heals, fault(x, i))
					}
					start := time.Now()
					require.NoError(t, ending.Release())
					late := acquire(t, l, "late")
					require.Less(t, time.Since(start), time.Second, "far below what the TTL is")
					renewed(t, 3, held, late)
					start = time.Now()
					for _, k := range []*holdfast.Lock{held, late} {
						require.NoError(t, k.Extend(t.Context(), 25*time.Second))
						renewed(t, 1, k)
						require.NoError(t, k.Release())
					}
					require.Less(t, time.Since(start), 2*time.Second)
					for _, heal := range heals {
						heal()
					}
					x.clean(patience)
				})
			})
		}
	}
}

// renewals counts the commands with the lock that a proxy has seen, releases aside: these
// name a channel.
func renewals(p *faultproxy.Proxy, k *holdfast.Lock) int {
	return p.CountMatch(func(cmd []string) bool {
		return faultproxy.Script()(cmd) && slices.Contains(cmd, k.Owner()) && !slices.Contains(cmd, channelOf(k.Key()))
	})
}

// A key that has gone, for whatever reason (such as a jump of the
// instances' clocks), or carries another value, on a majority is a loss at the next renewal; what is left of the lock
// goes at once, and what others have put there is left alone. Extend and Release tell it as well.
func TestMajorityTakesItAway(t *testing.T) {
	for name, commands := range map[string][][]any{
		"deleted": {{"del", "k"}}, "flushed": {{"flushall"}}, "stolen": {{"set", "k", "x/1", "ex", 60}}, "data": {{"set", "k", "data"}},
		"other type": {{"del", "k"}, {"hset", "k", "f", "v"}},
	} {
		for _, how := range []string{"renewal", "extend", "release"} {
			t.Run(name+" "+how, func(t *testing.T) {
				t.Parallel()
				virtual(t, 5, func(t *testing.T, x *fleet) {
					every := 10 * time.Second
					if how == "renewal" {
						every = 50 * time.Millisecond
					}
					k := acquire(t, x.locker(lasting(holdfast.WithRenewEvery(every))...), "k")
					x.everywhere(k)
					for _, s := range x.servers[:3] {
						for _, c := range commands {
							require.NoError(t, s.Admin().Do(t.Context(), c...).Err())
						}
					}
					before := state(t, x.servers[0].Admin())
					switch how {
					case "renewal":
						<-k.Context().Done()
						require.ErrorIs(t, context.Cause(k.Context()), holdfast.ErrLost)
						require.ErrorIs(t, k.Release(), holdfast.ErrLost)
						time.Sleep(every) // what went out beside those that told it arrives
						for _, p := range x.proxies {
							p.ResetLog()
						}
						time.Sleep(3 * every)
						for _, p := range x.proxies {
							require.Zero(t, renewals(p, k), "nothing renews it")
						}
					case "extend":
						require.ErrorIs(t, k.Extend(t.Context(), 20*time.Second), holdfast.ErrLost)
						require.ErrorIs(t, k.Err(), holdfast.ErrLost)
					case "release":
						require.ErrorIs(t, k.Release(), holdfast.ErrLost)
						require.ErrorIs(t, context.Cause(k.Context()), holdfast.ErrReleased)
						require.ErrorIs(t, k.Release(), holdfast.ErrNotHeld)
					}
					redistest.Eventually(t, patience, "the rest has gone", func() bool {
						return len(x.having("k", k.Owner())) == 0
					})
					require.Equal(t, before, state(t, x.servers[0].Admin()))
				})
			})
		}
	}
}

// extending matches the command of an Extend of k.
func extending(k *holdfast.Lock, ttl time.Duration) func(cmd []string) bool {
	digest := newScripts(0, true, 0).extend.Digest()
	return func(cmd []string) bool {
		return len(cmd) == 6 && cmd[1] == digest && cmd[4] == k.Owner() && cmd[5] == fmt.Sprint(ttl.Milliseconds())
	}
}

// An Extend to a shorter lease that reaches a minority late does not let anybody in while a
// longer one is believed, which stands on those instances: whether it was still waited for
// when the longer one was asked for, or had been given up.
func TestShorterExtendRunsLate(t *testing.T) {
	t.Parallel()
	const short, long = time.Second, 20 * time.Second
	for _, limit := range []time.Duration{2 * time.Second, 50 * time.Millisecond} {
		virtual(t, 5, func(t *testing.T, x *fleet) {
			l := x.locker(WithDurableInstances(), holdfast.WithTTL(30*time.Second), WithNodeTimeout(limit))
			k := acquire(t, l, "k")
			x.everywhere(k)
			held := inject(x.proxies[3:], faultproxy.Rule{Match: extending(k, short), Times: 1, Do: faultproxy.HoldRequest()})
			require.NoError(t, k.Extend(t.Context(), short))
			await(t, held)
			if limit < short/4 {
				time.Sleep(3 * limit)
			}
			for _, p := range x.proxies[:2] {
				p.Down()
			}
			ctx, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
			defer cancel()
			_ = k.Extend(ctx, long) // it may fail
			for i, h := range held {
				runs := x.servers[3+i].CommandStats()["pexpire"]
				h.Release()
				redistest.Eventually(t, patience, "the late request has run", func() bool {
					return x.servers[3+i].CommandStats()["pexpire"] > runs
				})
			}
			other := x.direct(WithDurableInstances(), holdfast.WithTTL(5*time.Second))
			if got, err := other.Acquire(t.Context(), "k", holdfast.WithWait(short*3/2)); err == nil {
				require.ErrorIs(t, k.Err(), holdfast.ErrLost, "nobody else had it before the end of validity")
				require.NoError(t, got.Err())
			}
		})
	}
}

// An Extend whose fate is unknown on a majority: the shorter of both leases counts, before
// and after the late requests have run, and a longer one is not believed any more. The
// lock is held on by renewals all the time.
func TestExtendOfUnknownFate(t *testing.T) {
	t.Parallel()
	virtual(t, 5, func(t *testing.T, x *fleet) {
		const short = 3 * time.Second
		l := x.locker(lasting()...)
		k := acquire(t, l, "k")
		x.everywhere(k)
		var held []*faultproxy.Handle
		for _, p := range x.proxies[:3] {
			held = append(held, p.Inject(faultproxy.Rule{Match: extending(k, short), Do: faultproxy.HoldRequest()}))
		}
		ctx, cancel := context.WithTimeout(t.Context(), 300*time.Millisecond)
		defer cancel()
		err := k.Extend(ctx, short)
		require.ErrorIs(t, err, holdfast.ErrUnavailable)
		require.ErrorIs(t, err, context.DeadlineExceeded)
		renewed(t, 2, k)
		ctx, cancel = context.WithTimeout(t.Context(), patience/2)
		defer cancel()
		err = k.Extend(ctx, 20*time.Second)
		require.NoError(t, ctx.Err(), "it comes back by itself: %v", err)
		require.Less(t, time.Until(k.ValidUntil()), short)
		for _, h := range held {
			h.Remove()
			h.Release()
		}
		renewed(t, 5, k)
		require.Less(t, time.Until(k.ValidUntil()), short)
		require.NoError(t, k.Release())
		x.clean(patience)
	})
}

// A holder that is cut off from a majority knows that its validity has ended before
// anybody else, who is not cut off, can have the lock; every time.
func TestCutOffHolderEndsFirst(t *testing.T) {
	t.Parallel()
	for n, fault := range map[int]string{3: "hanging", 5: "cut"} {
		virtual(t, n, func(t *testing.T, x *fleet) { cutOff(t, x, fault) })
	}
}

func cutOff(t *testing.T, x *fleet, fault string) {
	l, other := x.locker(fleeting()...), x.direct(fleeting()...)
	var locks []*holdfast.Lock
	for i := range 20 {
		locks = append(locks, acquire(t, l, fmt.Sprint("k", i)))
		time.Sleep(rand.N(20 * time.Millisecond))
	}
	var heals []func()
	for i := range quorum.Needed(len(x.servers)) {
		heals = append(heals, troubles[fault](x, i))
	}
	var wg sync.WaitGroup
	for _, k := range locks {
		wg.Go(func() { // ends when it has had the lock
			got, err := other.Acquire(context.Background(), k.Key(), holdfast.WithWait(patience))
			if k.Err() == nil || err != nil {
				t.Errorf("%s: the holder says %v, the next one %v", k.Key(), k.Err(), err)
			}
			_ = got.Release()
		})
	}
	wg.Wait()
	for _, k := range locks {
		<-k.Context().Done()
		require.ErrorIs(t, context.Cause(k.Context()), holdfast.ErrLost)
	}
	for _, heal := range heals {
		heal()
	}
	require.ErrorIs(t, locks[0].Release(), holdfast.ErrLost)
	x.clean(patience)
}

// What a majority answers to renewals does not end a lock while its validity
// lasts: neither refusals that pass, nor rubbish; nor does an observer that panics.
func TestStrangeAnswersToRenewals(t *testing.T) {
	t.Parallel()
	virtual(t, 5, func(t *testing.T, x *fleet) {
		l := x.locker(lasting(holdfast.WithObserver(holdfast.Observer{
			Renewed: func(string) { panic("observer") }, RenewalFailed: func(string, error) { panic("observer") },
		}))...)
		k := acquire(t, l, "k")
		x.everywhere(k)
		for _, do := range []faultproxy.Action{
			faultproxy.Refuse("BUSY Redis is busy running a script"), faultproxy.Refuse("LOADING Redis is loading"),
			faultproxy.Refuse("OOM command not allowed"), faultproxy.Refuse("ERR what is this"),
			faultproxy.Raw([]byte("rubbish\r\n")), faultproxy.Raw([]byte("*3\r\n:1\r\n")), faultproxy.Raw(faultproxy.ArrayReply()),
			faultproxy.Raw(faultproxy.ArrayReply(faultproxy.ErrorReply("BUSY inside"))), faultproxy.Raw(faultproxy.NilReply()),
			faultproxy.Raw(faultproxy.ArrayReply(faultproxy.IntReply(7))), faultproxy.Raw(faultproxy.BulkReply("1")), faultproxy.Cut(),
		} {
			for _, p := range x.proxies[:3] {
				h := p.Inject(faultproxy.Rule{Match: faultproxy.Script(), Times: 1, Do: do})
				require.NoError(t, h.WaitTimeout(patience))
			}
			renewed(t, 2, k)
		}
		require.NoError(t, k.Release())
		x.clean(patience)
	})
}

// storm makes every link lose, delay, repeat and cut at random, and returns what ends it.
func (x *fleet) storm() (end func()) {
	var handles []*faultproxy.Handle
	sometimes := func(n int) func([]string) bool {
		return func(cmd []string) bool { return faultproxy.Any()(cmd) && rand.IntN(100) < n }
	}
	for _, p := range x.proxies {
		for _, r := range []faultproxy.Rule{
			{Match: sometimes(1), Do: faultproxy.HoldRequest()}, {Match: sometimes(1), Do: faultproxy.HoldReply()},
			{Match: sometimes(1), Do: faultproxy.Hang()}, {Match: sometimes(2), Do: faultproxy.DropReplyAndClose()},
			{Match: sometimes(1), Do: faultproxy.Cut()}, {Match: sometimes(4), Do: faultproxy.Duplicate()},
			{Match: sometimes(3), Do: faultproxy.DelayRequest(150 * time.Millisecond)},
			{Match: sometimes(3), Do: faultproxy.Delay(150 * time.Millisecond)},
			{Match: sometimes(1), Do: faultproxy.Refuse("BUSY Redis is busy")},
		} {
			handles = append(handles, p.Inject(r))
		}
	}
	return func() {
		for _, h := range handles {
			h.Remove()
			h.Release() // what was held runs now
		}
	}
}

// On links that lose, delay and repeat at random there are never two holders, and when
// they are well again nothing is left on any instance: with leases that end soon, so that
// locks are lost and others follow, and with such that do not, so that all that is gone was
// deleted.
func TestRandomFaults(t *testing.T) {
	for _, ttl := range []time.Duration{300 * time.Millisecond, 30 * time.Second} {
		t.Run(fmt.Sprint(ttl), func(t *testing.T) {
			t.Parallel()
			for range atRandom(5) {
				virtual(t, 5, func(t *testing.T, x *fleet) { randomFaults(t, x, ttl) })
			}
		})
	}
}

// atRandom returns how often to try something at random: so often, or less with go test -short.
func atRandom(times int) int {
	if testing.Short() {
		return max(1, times/10)
	}
	return times
}

func randomFaults(t *testing.T, x *fleet, ttl time.Duration) {
	var mu sync.Mutex
	held := map[*holdfast.Lock]bool{}
	grants := 0
	end := x.storm()
	began := time.Now()
	var wg sync.WaitGroup
	for w := range 4 {
		l := x.locker(WithDurableInstances(), holdfast.WithTTL(ttl), WithNodeTimeout(50*time.Millisecond), holdfast.WithRenewEvery(60*time.Millisecond))
		wg.Go(func() { // ends soon after the storm
			for time.Since(began) < 3*time.Second {
				k, err := l.Acquire(context.Background(), "k", holdfast.WithWait(time.Second))
				if err != nil {
					continue
				}
				mu.Lock()
				grants++
				for other := range held { // validity never comes back: a look at each grant is enough
					if k.Err() == nil && other.Err() == nil {
						t.Errorf("%s and %s", k.Owner(), other.Owner())
					}
				}
				held[k] = true
				mu.Unlock()
				time.Sleep(rand.N(300 * time.Millisecond / time.Duration(1+100*w)))
				_ = k.Release()
			}
		})
	}
	wg.Wait()
	end()
	require.Greater(t, grants, 3)
	x.clean(patience)
}
