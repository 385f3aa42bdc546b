package redlock

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/internal/faultproxy"
	"github.com/holdfast-go/holdfast/internal/memredis"
)

// A client whose clock is far ahead is refused, and shuts nobody out: its proposal raises no
// counter, also where the answer was lost.
func TestClientClockAhead(t *testing.T) {
	t.Parallel()
	virtual(t, 3, func(t *testing.T, x *fleet) {
		const ttl = 2 * time.Second
		wrong, s := x.stored(func(*redis.Options) {}, holdfast.WithTTL(ttl))
		right := x.locker(holdfast.WithTTL(ttl), holdfast.WithFencing())
		k := acquire(t, right, "k")
		last := k.Token()
		require.NoError(t, k.Release())
		for range 2 {
			s.lead.Store((24 * time.Hour).Microseconds()) // as if its clock were a day ahead
			k, err := wrong.TryAcquire(t.Context(), "k", holdfast.WithFencing())
			if err == nil { // it has learned the servers' time
				require.NoError(t, k.Release())
			}
			k = acquire(t, right, "k")
			require.Greater(t, k.Token(), last)
			last = k.Token()
			require.NoError(t, k.Release())
			inject(x.proxies, faultproxy.Rule{Match: taking("k"), Times: 1, Do: faultproxy.DropReply()})
		}
		x.clean(patience)
	})
}

// As before, in virtual time: all servers' clocks are an hour behind the client's.
func TestServerClocksBehind(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		servers := simServers(3)
		for _, s := range servers {
			s.SetClock(memredis.Clock{Rate: 1, Offset: -time.Hour})
		}
		l, _ := simLocker(t, servers, &simNet{}, holdfast.WithTTL(10*time.Second), holdfast.WithFencing(), quiet)
		for range 3 {
			k, err := l.TryAcquire(t.Context(), "k")
			require.NoError(t, err)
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
		l, _ := simLocker(t, servers, net, holdfast.WithTTL(ttl), holdfast.WithFencing(), quiet)
		k, err := l.TryAcquire(t.Context(), "k")
		require.NoError(t, err, "two good instances")
		require.NoError(t, k.Release())
		net.set(servers[1].addr, true)
		_, err = l.Acquire(t.Context(), "k", holdfast.WithWait(3*time.Second))
		require.Error(t, err)
		net.set(servers[1].addr, false)
		time.Sleep(ttl)
		k, err = l.Acquire(t.Context(), "k", holdfast.WithWait(time.Minute))
		require.NoError(t, err)
		require.NoError(t, k.Release())
	})
}

// The next renewal takes away what a lease has gained, also on an instance that answers after the quorum.
func TestServerClockSetBack(t *testing.T) {
	for _, affected := range []int{1, 3} {
		virtual(t, 3, func(t *testing.T, x *fleet) {
			k := acquire(t, x.locker(), "k")
			x.everywhere(k)
			x.proxies[0].Slow(20 * time.Millisecond)
			for _, s := range x.servers[:affected] {
				s.(*memredis.Server).SetClock(memredis.Clock{Rate: 1, Offset: -time.Hour})
			}
			require.Greater(t, x.lefts("k")[0], time.Hour)
			time.Sleep(11 * time.Second)
			require.LessOrEqual(t, slices.Max(x.lefts("k")), 30*time.Second)
			require.NoError(t, k.Release())
		})
	}
}
