package tests

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/alicebob/miniredis/v2"
	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"

	. "github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/internal/faultproxy"
	"github.com/holdfast-go/holdfast/internal/settle"
)

// shardedStore has its keys on several servers: they begin with the server's name and "/".
type shardedStore struct{ *fakeStore }

func (s shardedStore) ServerOf(_ context.Context, key string) any {
	server, _, _ := strings.Cut(key, "/")
	return server
}

func (s shardedStore) Shards(ctx context.Context, leases []Lease) [][]int {
	shards := map[any][]int{}
	for i, l := range leases {
		shards[s.ServerOf(ctx, l.Key)] = append(shards[s.ServerOf(ctx, l.Key)], i)
	}
	return slices.Collect(maps.Values(shards))
}

// What stands for a server of several is the same for all its keys.
func TestServerOfKey(t *testing.T) {
	ring := redis.NewRing(&redis.RingOptions{Addrs: map[string]string{"a": "127.0.0.1:1", "b": "127.0.0.1:2"}, HeartbeatFrequency: time.Hour})
	defer ring.Close()
	s := redisStoreOf(newTestLocker(t, ring))
	places := map[any]bool{}
	for i := range 100 {
		places[s.ServerOf(t.Context(), fmt.Sprint(i))] = true
	}
	require.Len(t, places, 2)
	require.NotContains(t, places, nil)
}

// orphans makes n acquisitions on server that take the lock and fail, and returns the keys.
func orphans(t *testing.T, l *Locker, server string, n int) []string {
	t.Helper()
	keys := make([]string, n)
	for i := range keys {
		keys[i] = fmt.Sprint(server, "/", i)
		tryAcquire(t.Context(), l, keys[i]).fails(t, ErrUnavailable)
	}
	return keys
}

// hangs makes the releases of keys on the server "hung" wait for ever, and returns how many
// were under way at the most.
func hangs(s *fakeStore) *atomic.Int32 {
	var hung, most atomic.Int32
	s.inject("release", func(c *fakeCall) error {
		if !strings.HasPrefix(c.Key, "hung/") {
			return c.run()
		}
		n := hung.Add(1)
		defer hung.Add(-1)
		s.locked(func() { most.Store(max(most.Load(), n)) })
		<-c.ctx.Done()
		return c.ctx.Err()
	})
	return &most
}

// A server that hangs delays the clean-up of no other, and is asked little.
func TestSettleBesideAHungServer(t *testing.T) {
	fakeBubble(t, func(t *testing.T, s *fakeStore) {
		s.inject("acquire", loseReply)
		most := hangs(s)
		l := fakeLocker(t, shardedStore{s})
		for range 3 {
			orphans(t, l, "hung", 100)
			well := orphans(t, l, "well", 10)
			time.Sleep(time.Millisecond)
			for _, key := range well {
				require.Zero(t, s.server.left(key), key)
			}
		}
		require.EqualValues(t, settle.FirstCalls, most.Load())
	})
}

// A server that answers is asked more, so that one that is far away has no key for long that
// nobody holds.
func TestSettleManyFarAway(t *testing.T) {
	fakeBubble(t, func(t *testing.T, s *fakeStore) {
		s.inject("acquire", loseReply)
		s.inject("release", delayRequest(50*time.Millisecond))
		l := fakeLocker(t, s)
		keys := orphans(t, l, "far", 100)
		time.Sleep(600 * time.Millisecond)
		for _, key := range keys {
			require.Zero(t, s.server.left(key), key)
		}
	})
}

// Nor does it keep Close from giving back what the others have.
func TestCloseBesideAHungServer(t *testing.T) {
	fakeBubble(t, func(t *testing.T, s *fakeStore) {
		hangs(s)
		l := fakeLocker(t, shardedStore{s})
		for i := range 2 * maxReleases {
			hold(t, l, fmt.Sprint("hung/", i))
		}
		hold(t, l, "well/1")
		closed := inBackground(l.Close) // ended by its own limit
		time.Sleep(defaultTTL/10 + time.Millisecond)
		require.Zero(t, s.server.left("well/1"))
		require.ErrorIs(t, <-closed, ErrUnavailable)
	})
}

// The first copy of an attempt whose repetition was refused may still take the lock.
func TestLateCopyOfARefusedAttempt(t *testing.T) {
	networkBubble(t, func(t *testing.T, m *miniredis.Miniredis, n *network) {
		l, k := newTestLocker(t, n.client(t)), hold(t, memLocker(t, m), "k")
		n.onNext(isSet, faultproxy.DelayRequest(1500*time.Millisecond))
		tryAcquire(t.Context(), l, "k").fails(t, ErrNotAcquired)
		require.NoError(t, k.Release())
		time.Sleep(700 * time.Millisecond)
		require.True(t, m.Exists("k"))
		time.Sleep(time.Second)
		require.Empty(t, m.Keys())
	})
}

// The first copy of a SET that the client has sent twice runs after Release,
// or the only one of an acquisition that failed, long after its clean-up.
func TestLateCopiesOfSet(t *testing.T) {
	for _, again := range []int{3, -1} {
		for _, late := range []time.Duration{0, 600 * time.Millisecond, 2500 * time.Millisecond, 6 * time.Second} {
			networkBubble(t, func(t *testing.T, m *miniredis.Miniredis, n *network) {
				l := newTestLocker(t, n.client(t, impatient, func(o *redis.Options) { o.MaxRetries = again }), WithTTL(time.Hour))
				warm(t, l)
				held := n.onNext(isSet, faultproxy.HoldRequest())
				k, err := l.TryAcquire(t.Context(), "k")
				require.Equal(t, again > 0, err == nil)
				if err == nil {
					require.NoError(t, k.Release())
				}
				time.Sleep(late)
				ran := n.costs(func() { held.Release(); synctest.Wait() })
				require.Equal(t, 1, ran["set"])
				cleanedUp(t, m)
			})
		}
	}
}

// A refusal that may pass does not end the clean-up of an unknown outcome.
func TestSettledDespiteRefusal(t *testing.T) {
	networkBubble(t, func(t *testing.T, m *miniredis.Miniredis, n *network) {
		l := n.warmLocker(t, -1, WithTTL(time.Hour))
		n.onNext(isSet, faultproxy.DropReplyAndClose())
		refusal := n.onNext(isScript, faultproxy.Refuse("NOPERM no right"))
		tryAcquire(t.Context(), l, "k").fails(t, ErrUnavailable)
		time.Sleep(time.Second)
		require.Equal(t, 1, refusal.Fired())
		require.False(t, m.Exists("k"))
	})
}
