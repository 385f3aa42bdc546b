package tests

import (
	"context"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"

	. "github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/internal/faultproxy"
	"github.com/holdfast-go/holdfast/internal/memredis"
	"github.com/holdfast-go/holdfast/internal/redistest"
)

const evicting = "maxmemory:1000\r\nmaxmemory_policy:volatile-lru\r\n"

// reportMemory makes a server add lines to those replies to INFO that have the section on memory.
func reportMemory(s *memredis.Server, lines string, hidesID bool) {
	s.Intercept(func(name string, args []string, run func() any) any {
		reply := run()
		info, _ := reply.(string)
		if name != "INFO" {
			return reply
		}
		if hidesID {
			info = strings.ReplaceAll(info, "master_replid", "hidden")
		}
		if len(args) == 0 || args[0] == "memory" {
			info += lines
		}
		return info
	})
}

func countRenewals(n *atomic.Int32) Option {
	return AddObserver(Observer{RenewalEnded: func(context.Context, Renewal) { n.Add(1) }})
}

func TestRenewalsFollowTheEvictionPolicy(t *testing.T) {
	const observed = 30*time.Second + 100*time.Millisecond
	for name, c := range map[string]struct {
		memory   string
		hidesID  bool
		opts     []Option
		renewals int32
	}{
		"it may evict":              {memory: evicting, renewals: 30},
		"a reader":                  {memory: evicting, opts: []Option{Shared()}, renewals: 30},
		"a permit":                  {memory: evicting, opts: []Option{WithLimit(2)}, renewals: 30},
		"a long TTL":                {memory: evicting, opts: []Option{WithTTL(time.Hour)}, renewals: 30},
		"it hides its ID":           {memory: evicting, hidesID: true, renewals: 30},
		"it hides its ID and limit": {memory: "maxmemory_policy:volatile-lru\r\n", hidesID: true, renewals: 30},
		"a short TTL":               {memory: evicting, opts: []Option{WithTTL(1500 * time.Millisecond)}, renewals: 60},
		"the user's interval":       {memory: evicting, opts: []Option{WithRenewEvery(5 * time.Second)}, renewals: 6},
		"no renewal":                {memory: evicting, opts: []Option{WithTTL(time.Hour), WithoutRenewal()}},
		"it has no limit":           {memory: "maxmemory:0\r\nmaxmemory_policy:volatile-lru\r\n", renewals: 3},
		"it never evicts":           {memory: "maxmemory:1000\r\nmaxmemory_policy:noeviction\r\n", renewals: 3},
		"it hides its policy":       {hidesID: true, renewals: 3},
	} {
		t.Run(name, func(t *testing.T) {
			endpointBubble(t, func(t *testing.T, e *endpoint) {
				reportMemory(e.server(), c.memory, c.hidesID)
				var renewals atomic.Int32
				k := hold(t, e.newcomer(countRenewals(&renewals)).Locker, "k", c.opts...)
				time.Sleep(observed)
				require.Equal(t, c.renewals, renewals.Load())
				releaseHeld(t, k)
			})
		})
	}
}

func TestHolderHearsOfAnEvictionWithinASecond(t *testing.T) {
	endpointBubble(t, func(t *testing.T, e *endpoint) {
		reportMemory(e.server(), evicting, false)
		k := hold(t, e.newcomer().Locker, "k")
		time.Sleep(2100 * time.Millisecond)
		e.server().Do("del", "k")
		time.Sleep(time.Second)
		require.ErrorIs(t, k.Err(), ErrLost)
	})
}

func TestRenewalsFollowTheNewPrimary(t *testing.T) {
	endpointBubble(t, func(t *testing.T, e *endpoint) {
		var renewals atomic.Int32
		k := hold(t, e.process(countRenewals(&renewals)).Locker, "k")
		for _, c := range []struct {
			memory   string
			renewals int32
		}{{evicting, 20}, {"", 2}} {
			replica := e.lag()
			reportMemory(replica, c.memory, false)
			e.crashTo(replica)
			time.Sleep(afterGrace)
			renewals.Store(0)
			time.Sleep(20 * time.Second)
			require.InDelta(t, c.renewals, renewals.Load(), 1)
		}
		releaseHeld(t, k)
	})
}

func TestOnlyTheEvictingShardGetsMoreRenewals(t *testing.T) {
	redistest.NoServer(t)
	synctest.Test(t, func(t *testing.T) {
		network := faultproxy.NewMemory()
		addrs := map[string]string{"evicting": "127.0.0.1:1", "other": "127.0.0.1:2"}
		reportMemory(memredis.Start(t, network, addrs["evicting"]), evicting, false)
		memredis.Start(t, network, addrs["other"])
		ring := closeAtEnd(t, redis.NewRing(&redis.RingOptions{
			Addrs: addrs, Dialer: network.Dial, Protocol: 2, DisableIdentity: true, HeartbeatFn: keepShard,
		}))
		l := newTestLocker(t, ring)
		renewals := map[string]*atomic.Int32{}
		for i := 0; len(renewals) < len(addrs); i++ {
			key := fmt.Sprint("k", i)
			shard, err := ring.GetShardClientForKey(key)
			require.NoError(t, err)
			if addr := shard.Options().Addr; renewals[addr] == nil {
				renewals[addr] = new(atomic.Int32)
				hold(t, l, key, countRenewals(renewals[addr]))
			}
		}
		time.Sleep(25500 * time.Millisecond)
		require.EqualValues(t, 25, renewals[addrs["evicting"]].Load())
		require.EqualValues(t, 2, renewals[addrs["other"]].Load())
	})
}
