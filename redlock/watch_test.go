package redlock

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/internal/faultproxy"
)

// These tests are about subscriptions that linger without users. They do that on a server with many connections, once a
// Locker has needed three within seconds. The tests run on virtual time.

// addCrowd lets other applications keep many connections to each server.
func (x *fleet) addCrowd() {
	for _, s := range x.servers {
		for range 60 {
			conn, err := x.network.Dial(x.t.Context(), "tcp", s.Addr())
			require.NoError(x.t, err)
			x.t.Cleanup(func() { _ = conn.Close() }) // Nothing was sent on it.
		}
	}
}

func TestEarlyBreakIsHeardWhileTheSubscriptionLingers(t *testing.T) {
	virtual(t, 3, func(t *testing.T, x *fleet) {
		x.addCrowd()
		worker, operator := x.locker(), x.locker()
		for range 3 {
			earlier := acquire(t, worker, "earlier")
			time.Sleep(2 * time.Second)
			require.NoError(t, earlier.Release())
			time.Sleep(5 * time.Second)
		}
		k := acquire(t, worker, "k")
		time.Sleep(100 * time.Millisecond)
		require.NoError(t, operator.Break(t.Context(), "k", k.Owner()))
		time.Sleep(time.Second)
		require.ErrorIs(t, k.Err(), holdfast.ErrLost)
	})
}

var waysToWait = map[string][]holdfast.Option{"queue": nil, "polling": {holdfast.WithoutQueue()}}

// waitInVain lets l wait several times for the key "k", which somebody else holds.
func waitInVain(t *testing.T, l *holdfast.Locker, times int) {
	t.Helper()
	for range times {
		require.ErrorIs(t, acquireErr(t, l, "k", holdfast.WithWait(time.Second)), holdfast.ErrNotAcquired)
		time.Sleep(time.Second)
	}
}

func TestFormerWaiterIsNoSubscriberOfItsKey(t *testing.T) {
	for name, opts := range waysToWait {
		virtualCase(t, name, 3, func(t *testing.T, x *fleet) {
			x.addCrowd()
			acquire(t, x.locker(), "k")
			waitInVain(t, x.locker(opts...), 3)
			for _, s := range x.servers {
				subscribers, err := s.Admin().PubSubNumSub(t.Context(), channelOf("k"), "holdfast:queued:k").Result()
				require.NoError(t, err)
				require.Equal(t, map[string]int64{channelOf("k"): 0, "holdfast:queued:k": 0}, subscribers)
			}
		})
	}
}

func TestFrequentWaitsShareAConnection(t *testing.T) {
	for name, opts := range waysToWait {
		virtualCase(t, name, 3, func(t *testing.T, x *fleet) {
			x.addCrowd()
			acquire(t, x.direct(), "k")
			waiter := x.locker(opts...)
			waitInVain(t, waiter, 3)
			x.proxies.resetLog()
			waitInVain(t, waiter, 5)
			require.Zero(t, x.proxies.maxCount(faultproxy.Command("hello")))
		})
	}
}

// An idle connection may die unnoticed, and a server with few clients can afford a new one.
func TestSubscriptionDoesNotLingerOnASmallServer(t *testing.T) {
	virtual(t, 3, func(t *testing.T, x *fleet) {
		acquire(t, x.direct(), "k")
		waiter := x.locker()
		waitInVain(t, waiter, 8) // That is long enough for the Locker to ask how many connections there are.
		x.proxies.resetLog()
		waitInVain(t, waiter, 5)
		require.Equal(t, 5, x.proxies.maxCount(faultproxy.Command("hello")))
	})
}
