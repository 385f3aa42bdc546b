package once_test

import (
	"context"
	"strconv"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast/fencing/once"
	"github.com/holdfast-go/holdfast/internal/redistest"
)

func setEviction(t *testing.T, server *redis.Client, policy, limit string) {
	t.Helper()
	require.NoError(t, server.ConfigSet(t.Context(), "maxmemory-policy", policy).Err())
	require.NoError(t, server.ConfigSet(t.Context(), "maxmemory", limit).Err())
}

func TestServerThatCanEvictIsRefused(t *testing.T) {
	t.Parallel()
	s := redistest.Start(t)
	for n, c := range []struct {
		policy, limit string
		keep          time.Duration
		refused       bool
	}{
		{"noeviction", "100mb", time.Hour, false},
		{"volatile-lru", "100mb", time.Hour, true},
		{"volatile-ttl", "100mb", time.Hour, true},
		{"volatile-lru", "100mb", 0, false},
		{"allkeys-lfu", "100mb", time.Hour, true},
		{"allkeys-random", "100mb", 0, true},
		{"allkeys-lru", "0", time.Hour, false},
	} {
		setEviction(t, s.Admin(), c.policy, c.limit)
		r, id := newRunner(t, newStore(t, s, once.WithKeep(c.keep))), strconv.Itoa(n)
		r.returns("0", gives("x", nil), "x") // A repetition works under every policy, and proves nothing about it.
		if !c.refused {
			r.returns(id, gives("x", nil), "x")
			continue
		}
		for range 2 {
			_, err := r.Run(t.Context(), id, gives("x", nil))
			require.ErrorIs(t, err, once.ErrNotDone, "%+v", c)
			for _, text := range []string{c.policy, "NewSQL", "noeviction", "WithKeep(0)"} {
				require.ErrorContains(t, err, text)
			}
		}
	}
}

// The change is noticed by a store that is in use. An operation that has begun can still end, and a refused one can run later.
func TestPolicyChanges(t *testing.T) {
	t.Parallel()
	s := redistest.Start(t)
	r := newRunner(t, newStore(t, s))
	r.returns("begun", func(context.Context) ([]byte, error) {
		setEviction(t, s.Admin(), "volatile-lru", "100mb")
		time.Sleep(20 * time.Millisecond) // The real server's earlier policy is trusted for half as long.
		return []byte("x"), nil
	}, "x")
	r.fails("new", gives("x", nil), once.ErrNotDone)
	r.returns("begun", notCalled, "x")
	require.NoError(t, r.Resolve(t.Context(), "resolved", nil))
	require.NoError(t, r.Forget(t.Context(), "resolved"))

	setEviction(t, s.Admin(), "noeviction", "100mb")
	r.returns("new", gives("x", nil), "x")
}

// One shard can evict. That another one has just passed the check must not count for it.
func TestEachShardHasItsPolicy(t *testing.T) {
	t.Parallel()
	test := func(t *testing.T, client redis.UniversalClient, shardOf func(key string) (*redis.Client, error)) {
		evicting, err := shardOf("once:0")
		require.NoError(t, err)
		setEviction(t, evicting, "allkeys-lru", "100mb")
		type wrapper struct{ redis.UniversalClient }
		for _, client := range []redis.UniversalClient{client, wrapper{client}} {
			store, err := once.NewRedis(client)
			require.NoError(t, err)
			for n := range 50 {
				id := strconv.Itoa(n)
				shard, err := shardOf("once:" + id)
				require.NoError(t, err)
				_, err = store.Begin(t.Context(), id, "run")
				require.Equal(t, shard == evicting, err != nil, "%T, %s: %v", client, id, err)
				require.NoError(t, store.Forget(t.Context(), id))
			}
		}
	}
	t.Run("Cluster", func(t *testing.T) {
		cluster := redistest.StartCluster(t, 3).Client()
		test(t, cluster, func(key string) (*redis.Client, error) { return cluster.MasterForKey(t.Context(), key) })
	})
	t.Run("Ring", func(t *testing.T) {
		ring := redis.NewRing(&redis.RingOptions{
			Addrs:       map[string]string{"a": redistest.Start(t).Addr(), "b": redistest.Start(t).Addr()},
			HeartbeatFn: func(context.Context, *redis.Client) bool { return true },
		})
		defer ring.Close()
		test(t, ring, ring.GetShardClientForKey)
	})
}

func TestPolicyThatCannotBeRead(t *testing.T) {
	t.Parallel()
	s, ctx := redistest.Start(t), t.Context()
	require.NoError(t, s.Admin().Do(ctx, "ACL", "SETUSER", "app", "on", ">x", "~*", "+@all", "-info").Err())
	store, err := once.NewRedis(s.Client(func(o *redis.Options) { o.Username, o.Password = "app", "x" }))
	require.NoError(t, err)
	newRunner(t, store).returns("a", gives("x", nil), "x")

	redistest.NeedVersion(t, 7, 0) // Older servers cannot tell a script its permissions.
	log, err := s.Admin().ACLLog(ctx, 128).Result()
	require.NoError(t, err)
	require.Empty(t, log)
}
