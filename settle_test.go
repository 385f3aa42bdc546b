package holdfast

import (
	"context"
	"errors"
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

	"github.com/holdfast-go/holdfast/internal/faultproxy"
	"github.com/holdfast-go/holdfast/internal/settle"
)

// placedStore has its keys on several servers: they begin with the server's name and "/".
type placedStore struct{ *fakeStore }

func (s placedStore) ServerOf(_ context.Context, key string) any {
	server, _, _ := strings.Cut(key, "/")
	return server
}

func (s placedStore) Shards(ctx context.Context, leases []Lease) [][]int {
	shards := map[any][]int{}
	for i, l := range leases {
		shards[s.ServerOf(ctx, l.Key)] = append(shards[s.ServerOf(ctx, l.Key)], i)
	}
	return slices.Collect(maps.Values(shards))
}

// What stands for a server of several is the same for all its keys.
func TestPlaces(t *testing.T) {
	ring := redis.NewRing(&redis.RingOptions{Addrs: map[string]string{"a": "127.0.0.1:1", "b": "127.0.0.1:2"}, HeartbeatFrequency: time.Hour})
	defer ring.Close()
	s := newTestLocker(t, ring).redis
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
		_, err := l.TryAcquire(t.Context(), keys[i])
		require.ErrorIs(t, err, ErrUnavailable)
	}
	return keys
}

// hangs makes the releases of keys on the server "hung" wait for ever, and returns how many
// were under way at the most.
func hangs(s *fakeStore) *atomic.Int32 {
	var hung, most atomic.Int32
	s.release = func(ctx context.Context, l Lease) error {
		if strings.HasPrefix(l.Key, "hung/") {
			most.Store(max(most.Load(), hung.Add(1)))
			defer hung.Add(-1)
			<-ctx.Done()
			return ctx.Err()
		}
		return s.server.Release(l)
	}
	return &most
}

func loseReplies(s *fakeStore) {
	s.acquire = func(_ context.Context, r Request) (Grant, error) {
		_, _ = s.server.Acquire(r)
		return Grant{}, errors.New("EOF")
	}
}

// A server that hangs delays the clean-up of no other, and is asked little.
func TestSettleBesideAHungServer(t *testing.T) {
	fakeBubble(t, func(t *testing.T, s *fakeStore) {
		loseReplies(s)
		most := hangs(s)
		l := lockerOn(t, placedStore{s}, s)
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
		loseReplies(s)
		s.release = func(_ context.Context, l Lease) error {
			time.Sleep(50 * time.Millisecond)
			return s.server.Release(l)
		}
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
		l := lockerOn(t, placedStore{s}, s)
		for i := range 2 * l.maxReleases() {
			hold(t, l, fmt.Sprint("hung/", i))
		}
		hold(t, l, "well/1")
		closed := make(chan error, 1)
		go func() { closed <- l.Close() }() // ended by its own limit
		time.Sleep(defaultTTL/10 + time.Millisecond)
		require.Zero(t, s.server.left("well/1"))
		require.ErrorIs(t, <-closed, ErrUnavailable)
	})
}

// The first copy of an attempt whose repetition was refused may still take the lock.
func TestLateCopyOfARefusedAttempt(t *testing.T) {
	networkBubble(t, func(t *testing.T, m *miniredis.Miniredis, n *network) {
		l, k := newTestLocker(t, n.client(t)), hold(t, memLocker(t, m), "k")
		n.Inject(faultproxy.Rule{Match: faultproxy.Command("SET"), Times: 1, Do: faultproxy.DelayRequest(1500 * time.Millisecond)})
		_, err := l.TryAcquire(t.Context(), "k")
		require.ErrorIs(t, err, ErrNotAcquired)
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
				held := n.Inject(faultproxy.Rule{Match: faultproxy.Command("SET"), Times: 1, Do: faultproxy.HoldRequest()})
				k, err := l.TryAcquire(t.Context(), "k")
				require.Equal(t, again > 0, err == nil)
				if err == nil {
					require.NoError(t, k.Release())
				}
				time.Sleep(late)
				ran := n.costs(func() { held.Release(); synctest.Wait() })
				require.Equal(t, 1, ran["set"])
				time.Sleep(10 * time.Second)
				require.False(t, m.Exists("k"))
			})
		}
	}
}

// A refusal that may pass does not end the clean-up of an unknown outcome.
func TestSettledDespiteRefusal(t *testing.T) {
	networkBubble(t, func(t *testing.T, m *miniredis.Miniredis, n *network) {
		l := newTestLocker(t, n.client(t, retries(-1)), WithTTL(time.Hour))
		warm(t, l)
		n.Inject(faultproxy.Rule{Match: faultproxy.Command("SET"), Times: 1, Do: faultproxy.DropReplyAndClose()})
		refusal := n.Inject(faultproxy.Rule{Match: faultproxy.Script(), Times: 1, Do: faultproxy.Refuse("NOPERM no right")})
		_, err := l.TryAcquire(t.Context(), "k")
		require.ErrorIs(t, err, ErrUnavailable)
		time.Sleep(time.Second)
		require.Equal(t, 1, refusal.Fired())
		require.False(t, m.Exists("k"))
	})
}
