package redlock

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/internal/faultproxy"
	"github.com/holdfast-go/holdfast/internal/memredis"
)

// A client whose clock is far ahead is refused, and shuts nobody out: its proposal raises no
// counter, also where the answer was lost.
func TestClientClockAhead(t *testing.T) {
	virtual(t, 3, func(t *testing.T, x *fleet) {
		const ttl = 2 * time.Second
		wrong := x.locker(holdfast.WithTTL(ttl))
		right := x.locker(holdfast.WithTTL(ttl), holdfast.WithFencing())
		k := acquire(t, right, "k")
		last := k.Token()
		require.NoError(t, k.Release())
		proposing := func(cmd []string) bool { return slices.Contains(cmd, "k") && slices.Contains(cmd, floorKey) }
		for _, reply := range []faultproxy.Action{faultproxy.Delay(0), faultproxy.DropReply()} {
			synctest.Wait() // no earlier request is on its way
			proposals := x.proxies.once(proposing, reply)
			storeOf(wrong).tokenOffset.Store((24 * time.Hour).Microseconds()) // as if its clock were a day ahead
			k, err := wrong.TryAcquire(t.Context(), "k", holdfast.WithFencing())
			if err == nil { // it has learned the servers' time
				require.NoError(t, k.Release())
			}
			proposals.await(t)
			k = acquire(t, right, "k")
			require.Greater(t, k.Token(), last)
			last = k.Token()
			require.NoError(t, k.Release())
		}
		x.clean(patience)
	})
}

// All servers' clocks are an hour behind the client's.
func TestServerClocksBehind(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		servers := simServers(3)
		for _, s := range servers {
			s.SetClock(memredis.Clock{Rate: 1, Offset: -time.Hour})
		}
		l := simLocker(t, servers, &simNet{}, holdfast.WithTTL(10*time.Second), holdfast.WithFencing())
		for range 3 {
			k := tryAcquire(t, l, "k")
			require.NoError(t, k.Release())
		}
	})
}

// All clients are right. One instance of three has a clock an hour ahead and was restarted a
// while ago; another one is away for some seconds. When that is back, two good instances are
// a majority, and the key can be taken.
func TestOneServerClockAhead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const ttl = 10 * time.Second
		servers := simServers(3)
		servers[0].SetClock(memredis.Clock{Rate: 1, Offset: time.Hour})
		servers[0].Forget() // restarted, by its own clock
		net := &simNet{}
		time.Sleep(2 * ttl)
		l := simLocker(t, servers, net, holdfast.WithTTL(ttl), holdfast.WithFencing())
		require.NoError(t, tryAcquire(t, l, "k").Release(), "two good instances")
		net.setDown(true, servers[1])
		require.Error(t, acquireErr(t, l, "k", holdfast.WithWait(3*time.Second)))
		net.setDown(false, servers[1])
		time.Sleep(ttl)
		require.NoError(t, acquire(t, l, "k", holdfast.WithWait(time.Minute)).Release())
	})
}

// The next renewal takes away what a lease has gained, also on an instance that answers after the quorum.
func TestServerClockSetBack(t *testing.T) {
	for _, affected := range []int{1, 3} {
		virtualCase(t, affected, 3, func(t *testing.T, x *fleet) {
			k := x.hold(x.locker(), "k")
			x.proxies[0].Slow(20 * time.Millisecond)
			for _, s := range x.servers[:affected] {
				s.(*memredis.Server).SetClock(memredis.Clock{Rate: 1, Offset: -time.Hour})
			}
			require.Greater(t, x.ttls("k")[0], time.Hour)
			time.Sleep(11 * time.Second)
			require.LessOrEqual(t, slices.Max(x.ttls("k")), 30*time.Second)
			require.NoError(t, k.Release())
		})
	}
}
