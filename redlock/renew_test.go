package redlock

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/internal/faultproxy"
)

// What others have on a minority is neither overwritten nor deleted, by renewals, healing,
// Extend or release, whether it was there before or came during the hold.
func TestOthersOnMinority(t *testing.T) {
	virtual(t, 5, func(t *testing.T, x *fleet) {
		for _, opts := range plainAndFenced {
			l := x.locker(lasting(opts...)...)
			x.servers[:1].do(t, "set", "k", "x/1", "ex", 60)
			k := acquire(t, l, "k")
			x.awaitCopies("k", k.Owner(), 4)
			x.servers[1:2].do(t, "set", "k", "x/1", "ex", 60)
			renewed(t, 5, k)
			require.NoError(t, k.Extend(t.Context(), 20*time.Second))
			renewed(t, 2, k)
			require.NoError(t, k.Release())
			require.Equal(t, []int{0, 1}, x.having("k", "x/1"))
			x.servers[:2].do(t, "del", "k")
			x.clean(patience)
		}
	})
}

// Whatever has become of an earlier lock on the key, the next one is renewed.
func TestNextLockIsRenewed(t *testing.T) {
	virtual(t, 3, func(t *testing.T, x *fleet) {
		l := x.locker(shortLived(holdfast.WithRenewEvery(100 * time.Millisecond))...)
		for _, lose := range []func(){x.proxies.down, func() { x.servers.do(t, "del", "k") }} {
			k := acquire(t, l, "k")
			lose()
			awaitLoss(t, k)
			x.proxies.up(t)
			next := acquire(t, l, "k")
			renewed(t, 3, next)
			require.ErrorIs(t, k.Release(), holdfast.ErrLost)
			renewed(t, 1, next)
			require.NoError(t, next.Release())
		}
		x.clean(patience)
	})
}

// Thousands of locks are held by one Locker, with every instance 20 ms away and
// the processor busy. None is lost, each renewal sets the full lease, and the commands are
// few: many locks share one.
func TestThousandsOfLocks(t *testing.T) {
	virtual(t, 5, func(t *testing.T, x *fleet) {
		const locks, every = 600, time.Second
		l := x.locker(WithDurableInstances(), holdfast.WithTTL(20*every), holdfast.WithRenewEvery(every), holdfast.WithMargin(0))
		x.proxies.slow(20 * time.Millisecond)
		all := make([]*holdfast.Lock, locks)
		var wg sync.WaitGroup
		for w := range 40 {
			wg.Go(func() { // ends after its share
				for i := w; i < locks; i += 40 {
					k, err := l.Acquire(context.Background(), fmt.Sprint("k", i))
					assert.NoError(t, err)
					all[i] = k
				}
			})
		}
		wg.Wait()
		x.servers.resetStats()
		start := time.Now()
		renewed(t, 2, all[0], all[locks-1])
		spent := time.Since(start)
		for i, k := range all {
			require.NoError(t, k.Err(), i)
		}
		for i, s := range x.servers {
			// A call has up to 500 locks, and locks that were taken at different moments share one.
			n := s.CommandStats()["evalsha"]
			require.LessOrEqual(t, n, int64(20+60*spent/every), "calls to %d in %v", i, spent)
		}
		x.proxies.slow(0)
		within(t, patience, "Close", func() { require.NoError(t, l.Close()) })
		x.clean(patience)
	})
}

// A lock that is kept for a while after its release (WithMinHold) is over for its holder
// at once, nobody else gets it before, and then somebody does. So it is with a minority
// that fails, on which nothing is left either.
func TestMinHold(t *testing.T) {
	virtual(t, 5, func(t *testing.T, x *fleet) {
		const keep = time.Second
		l, other := x.locker(lasting()...), x.direct(lasting()...)
		for _, opts := range plainAndFenced {
			before := time.Now()
			k := x.hold(l, "k", append(opts, holdfast.WithMinHold(keep))...)
			x.proxies[0].Hang()
			x.proxies[1].DropReplies()
			require.NoError(t, k.Release())
			require.ErrorIs(t, k.Err(), holdfast.ErrReleased)
			require.ErrorIs(t, k.Release(), holdfast.ErrNotHeld)
			require.ErrorIs(t, tryErr(t, other, "k"), holdfast.ErrNotAcquired)
			x.proxies.heal()
			got := acquire(t, other, "k")
			require.GreaterOrEqual(t, time.Since(before), keep-20*time.Millisecond) // clocks may differ
			require.NoError(t, got.Release())
			x.clean(patience)
		}
	})
}

// refuseScriptLoad makes the servers refuse SCRIPT LOAD, as Valkey does from 9.2 on while it is full.
func (x *fleet) refuseScriptLoad() {
	x.proxies.always(faultproxy.Command("SCRIPT"), faultproxy.Refuse("OOM command not allowed when used memory > 'maxmemory'."))
}

// This test and the next run on virtual time.
func TestLockIsKeptOnServersTooFullToLoadAScript(t *testing.T) {
	virtual(t, 3, func(t *testing.T, x *fleet) {
		k := x.hold(x.locker(), "k")
		x.refuseScriptLoad()
		time.Sleep(time.Minute)
		require.NoError(t, k.Err())
		require.NoError(t, k.Extend(t.Context(), 20*time.Second))
		require.NoError(t, k.Release())
	})
}

// The second address comes to lead to the first server, and the third server is cut off.
func TestFullServerWithTwoAddressesHasOneVote(t *testing.T) {
	virtual(t, 3, func(t *testing.T, x *fleet) {
		k := x.hold(x.locker(holdfast.WithTTL(time.Second)), "k")
		x.refuseScriptLoad()
		x.proxies[0].Slow(10 * time.Millisecond) // So neither address finds the script that the other has run.
		x.proxies[1].Slow(10 * time.Millisecond)
		x.proxies[1].SetBackend(x.servers[0].Addr())
		x.proxies[1].CutAll()
		x.proxies[2].Down()
		time.Sleep(time.Second)
		require.ErrorIs(t, k.Err(), holdfast.ErrLost)
	})
}

// The Locker learns the policy from the INFO by which it counts the clients of a server.
func TestRenewalsFollowTheEvictionPolicy(t *testing.T) {
	for policy, want := range map[string]int{"volatile-lru": 30, "noeviction": 3} {
		virtualCase(t, policy, 3, func(t *testing.T, x *fleet) {
			isWholeInfo := func(cmd []string) bool { return len(cmd) == 1 && faultproxy.Command("INFO")(cmd) }
			x.proxies[:1].always(isWholeInfo, faultproxy.Raw(faultproxy.BulkReply("# Memory\r\nmaxmemory:1000\r\nmaxmemory_policy:"+policy+"\r\n")))
			var renewals atomic.Int32
			l := x.locker(holdfast.AddObserver(holdfast.Observer{RenewalEnded: func(context.Context, holdfast.Renewal) { renewals.Add(1) }}))
			k := acquire(t, l, "k")
			time.Sleep(25 * time.Second)
			renewals.Store(0)
			time.Sleep(30 * time.Second)
			require.InDelta(t, want, renewals.Load(), 1)
			require.NoError(t, k.Release())
		})
	}
}

func TestHowOftenAServerIsAskedInARenewal(t *testing.T) {
	for refusal, want := range map[string]int{"ERR try later": renewTries, "NOPERM no right": 1} {
		virtualCase(t, refusal, 3, func(t *testing.T, x *fleet) {
			l := x.locker()
			k := x.hold(l, "k")
			renewed(t, 1, k)
			refused := x.proxies.always(faultproxy.Script(), faultproxy.Refuse(refusal))
			lease := holdfast.Lease{Key: "k", Owner: k.Owner(), TTL: 30 * time.Second}
			require.Error(t, l.Store().Renew(t.Context(), []holdfast.Lease{lease})[0])
			require.Equal(t, want, refused[0].Fired())
			refused.lift()
			require.NoError(t, k.Release())
		})
	}
}

// A lease that is too long on some server is shortened only if a majority has confirmed the lock.
func TestOnlyARenewedLeaseIsOverlong(t *testing.T) {
	virtual(t, 3, func(t *testing.T, x *fleet) {
		l := x.locker()
		k := x.hold(l, "k")
		leases := []holdfast.Lease{{Key: "k", Owner: k.Owner(), TTL: time.Second}}
		_, overlong := storeOf(l).RenewAndMeasure(t.Context(), leases)
		require.Equal(t, []int{0}, overlong)
		x.proxies[1:].hang()
		_, overlong = storeOf(l).RenewAndMeasure(t.Context(), leases)
		require.Empty(t, overlong)
		x.proxies.heal()
		_ = k.Release() // The connections that have hung may still fail it.
	})
}

func TestRefusedExtendLimitsNoLaterLease(t *testing.T) {
	virtual(t, 3, func(t *testing.T, x *fleet) {
		k := x.hold(x.locker(), "k")
		refused := x.proxies.always(faultproxy.Script(), faultproxy.Refuse("NOPERM no right"))
		requireUnavailable(t, k.Extend(t.Context(), 2*time.Second))
		refused.lift()
		require.NoError(t, k.Extend(t.Context(), 20*time.Second))
		require.NoError(t, k.Release())
	})
}

// The third server reports a lease as too long after the renewal has returned. Setting the old TTL there would
// undo the shorter one that is in flight.
func TestLateRenewalTrimsNothingDuringAnExtend(t *testing.T) {
	virtual(t, 3, func(t *testing.T, x *fleet) {
		l := x.locker(lasting(holdfast.WithRenewEvery(10 * time.Second))...)
		k := x.hold(l, "k")
		require.NoError(t, k.Extend(t.Context(), 30*time.Second)) // The servers learn both scripts.
		renewed(t, 1, k)
		x.servers[2:].do(t, "pexpire", "k", time.Hour.Milliseconds())
		x.proxies[2].Slow(50 * time.Millisecond)
		lease := holdfast.Lease{Key: "k", Owner: k.Owner(), TTL: 30 * time.Second}
		require.NoError(t, l.Store().Renew(t.Context(), []holdfast.Lease{lease})[0])
		x.proxies[:2].slow(100 * time.Millisecond)
		lease.TTL = 15 * time.Second
		require.NoError(t, l.Store().Extend(t.Context(), lease))
		time.Sleep(time.Second)
		require.Less(t, x.ttls("k")[2], lease.TTL)
		require.NoError(t, k.Release())
	})
}

// The reply to a retry would come after the node timeout, and the error would then blame silence.
func TestSlowRefusalOfARenewalIsReported(t *testing.T) {
	virtual(t, 3, func(t *testing.T, x *fleet) {
		const timeout = time.Second
		l := x.locker(WithNodeTimeout(timeout))
		k := x.hold(l, "k")
		renewed(t, 1, k)
		refused := x.proxies.always(faultproxy.Script(), faultproxy.Refuse("ERR try later"))
		x.proxies.slow(timeout * 4 / 5)
		lease := holdfast.Lease{Key: "k", Owner: k.Owner(), TTL: 30 * time.Second}
		require.ErrorContains(t, l.Store().Renew(t.Context(), []holdfast.Lease{lease})[0], "try later")
		refused.lift()
		x.proxies.slow(time.Nanosecond)
		require.NoError(t, k.Release())
	})
}

// The holder of the exclusive lock does not know yet that it is gone, so its renewal comes in the same call.
func TestPermitsAreRenewedBesideALostLockOfTheirKey(t *testing.T) {
	virtual(t, 3, func(t *testing.T, x *fleet) {
		const ttl = 30 * time.Second
		l := x.locker(holdfast.WithTTL(ttl))
		lost := holdfast.Lease{Key: "k", Owner: x.hold(l, "k").Owner(), TTL: ttl}
		x.servers.do(t, "del", "k")
		var leases []holdfast.Lease
		for range minSlotBatch {
			permit := acquire(t, l, "k", holdfast.WithLimit(minSlotBatch))
			leases = append(leases, holdfast.Lease{Key: "k", Owner: permit.Owner(), TTL: ttl, Limit: minSlotBatch})
		}
		results := l.Store().Renew(t.Context(), append(leases, lost))
		require.Equal(t, make([]error, minSlotBatch), results[:minSlotBatch])
		require.ErrorIs(t, results[minSlotBatch], holdfast.ErrLost)
	})
}
