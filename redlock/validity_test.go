package redlock

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast"
)

// The tests in this file run on virtual time. Requests arrive at once, and each reply takes slowReply.
const slowReply = 100 * time.Millisecond

// lockerWithSlowReplies returns a Locker that has already loaded the scripts and subscribed.
func (x *fleet) lockerWithSlowReplies(t *testing.T, opts ...holdfast.Option) *holdfast.Locker {
	l := x.warm(x.locker(opts...))
	require.NoError(t, acquireBehind(t, l, acquire(t, x.direct(), "warm"), time.Second).Release())
	x.proxies.slow(slowReply)
	return l
}

// acquireBehind waits for the lock of holder, which is released after d.
func acquireBehind(t *testing.T, l *holdfast.Locker, holder *holdfast.Lock, d time.Duration) *holdfast.Lock {
	got := startWaiter(t, l, holder.Key())
	time.Sleep(d)
	require.NoError(t, holder.Release())
	k := <-got
	require.NotNil(t, k)
	return k
}

// Whenever the lock is handed over, the margin stays whole, and most of the validity is left.
func TestValidityAfterAHandOver(t *testing.T) {
	virtual(t, 3, func(t *testing.T, x *fleet) {
		const ttl, margin = 3 * time.Second, time.Second
		l, other := x.lockerWithSlowReplies(t, holdfast.WithTTL(ttl), holdfast.WithMargin(margin), holdfast.WithDrift(0, 0)), x.direct()
		for held := slowReply / 2; held < 2*heartbeat; held += slowReply {
			k := acquireBehind(t, l, x.hold(other, "k"), held)
			valid := time.Until(k.ValidUntil())
			require.LessOrEqual(t, valid, x.ttls("k")[0]-margin, "released after %v", held)
			require.GreaterOrEqual(t, valid, (ttl-margin)*9/10, "released after %v", held)
			require.NoError(t, k.Release())
		}
	})
}

// A rival has the third instance at first. The lease that is restored there must not outlast the one that the majority confirmed.
func TestRestoredLeaseCountsFromBeforeTheRequest(t *testing.T) {
	for _, confirmedBy := range []string{"an attempt", "a hand-over", "a renewal"} {
		virtualCase(t, confirmedBy, 3, func(t *testing.T, x *fleet) {
			l := x.lockerWithSlowReplies(t)
			var k *holdfast.Lock
			switch confirmedBy {
			case "an attempt":
				x.foreignLockOn(2)
				k = acquire(t, l, "k")
			case "a hand-over":
				x.foreignLockOn(2)
				k = acquireBehind(t, l, acquire(t, x.direct(), "k"), time.Second)
			case "a renewal":
				// The rival comes after the grant, whose repair could otherwise use up the tries before the renewal.
				k = x.hold(l, "k")
				x.servers[2:].do(t, "set", "k", "rival")
				renewed(t, 1, k)
			}
			time.Sleep(slowReply / 2)
			x.servers[2:].do(t, "del", "k")
			x.everywhere(k)

			ttls := x.ttls("k")
			require.Less(t, ttls[2]-ttls[0], slowReply/2)
			require.NoError(t, k.Release())
		})
	}
}

// A renewal restores the lock only in the first half of the lease that it has asked for.
func TestSlowRenewalRestoresNothing(t *testing.T) {
	for ttl, copies := range map[time.Duration]int{3 * slowReply: 3, 3 * slowReply / 2: 2} {
		virtualCase(t, ttl, 3, func(t *testing.T, x *fleet) {
			l := x.lockerWithSlowReplies(t)
			k := x.hold(l, "k")
			renewed(t, 1, k)
			time.Sleep(slowReply)
			x.servers[2:].do(t, "del", "k")
			require.NoError(t, storeOf(l).Renew(t.Context(), []holdfast.Lease{{Key: "k", Owner: k.Owner(), TTL: ttl}})[0])
			time.Sleep(slowReply + time.Millisecond)
			require.Len(t, x.having("k", k.Owner()), copies)
			require.NoError(t, k.Release())
		})
	}
}
