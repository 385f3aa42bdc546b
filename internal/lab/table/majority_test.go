package table

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/internal/faultproxy"
	"github.com/holdfast-go/holdfast/internal/redistest"
	"github.com/holdfast-go/holdfast/redlock"
)

func haveMajority(c Client) bool { return c.NewMajority != nil }

// durable lets servers vote at once, and waits for slow ones.
var durable = []holdfast.Option{redlock.WithDurableInstances(), redlock.WithNodeTimeout(10 * time.Second)}

func newMajority(t *testing.T, c Client, targets []Target, opts ...holdfast.Option) (*holdfast.Locker, error) {
	services := make([]Service, len(targets))
	for i, to := range targets {
		services[i] = open(t, c, to)
	}
	l, err := c.NewMajority(services, calm(opts...)...)
	if err == nil {
		t.Cleanup(func() { _ = l.Close() })
	}
	return l, err
}

func inDatabase(db int, servers []*redistest.Server) (targets []Target) {
	for _, server := range servers {
		to := AtServer(server)
		to.DB = db
		targets = append(targets, to)
	}
	return targets
}

func TestMajorityOutlivesOneServer(t *testing.T) {
	each(t, func(t *testing.T, c Client) {
		servers := redistest.StartN(t, 3)
		l, err := newMajority(t, c, inDatabase(3, servers), durable...)
		require.NoError(t, err)
		rival, err := newMajority(t, GoRedis, inDatabase(3, servers), durable...)
		require.NoError(t, err)
		lock := hold(t, l, "order")
		for _, server := range servers {
			awaitReply(t, server, "db3:", "info", "keyspace")
		}

		servers[0].Kill()
		require.NoError(t, lock.Extend(t.Context(), 5*time.Minute))
		_, err = rival.TryAcquire(t.Context(), "order")
		require.ErrorIs(t, err, holdfast.ErrNotAcquired)
		require.NoError(t, lock.Release())
		require.NoError(t, l.Do(t.Context(), "order", noWork))

		servers[1].Kill()
		_, err = l.TryAcquire(t.Context(), "order")
		require.ErrorIs(t, err, holdfast.ErrUnavailable)
		require.ErrorContains(t, err, servers[1].Addr())
	}, haveMajority)
}

// Without WithDurableInstances the Locker has to find out which database its client uses. A server votes only after
// the TTL, so that is short, and a busy machine can cost an attempt.
func TestMajorityInAnotherDatabase(t *testing.T) {
	each(t, func(t *testing.T, c Client) {
		redistest.NeedVersion(t, 7, 0)
		servers := redistest.StartN(t, 3)
		l, err := newMajority(t, c, inDatabase(3, servers), holdfast.WithTTL(3*time.Second), redlock.WithNodeTimeout(time.Second))
		require.NoError(t, err)
		var databases []*redis.Client
		for _, server := range servers {
			databases = append(databases, server.Client(func(o *redis.Options) { o.DB = 3 }))
		}
		succeeds(t, func() error {
			return l.Do(t.Context(), "order", func(ctx context.Context) error {
				votes := int64(0)
				for _, db := range databases {
					votes += db.Exists(ctx, "order").Val()
				}
				if votes < 2 {
					return fmt.Errorf("%d servers have the lock in database 3", votes)
				}
				return nil
			})
		})
		for _, server := range servers {
			require.NotContains(t, do(t, server, "info", "keyspace"), "db0:")
		}
	}, haveMajority)
}

func TestMajorityRefusesSentinelAndCluster(t *testing.T) {
	redistest.Long(t)
	t.Parallel()
	for _, top := range []Topology{Sentinel, Cluster} {
		t.Run(string(top), func(t *testing.T) {
			t.Parallel()
			to, _ := start(t, top, 1)
			for _, c := range clientsThat(haveMajority) {
				if c.Name == "redigo" && top == Sentinel {
					continue // a pool does not show how it dials
				}
				t.Run(c.Name, func(t *testing.T) {
					l, err := newMajority(t, c, []Target{to}, durable...)
					if err == nil { // a pool of redigo shows only now that it leads to a member
						_, err = l.TryAcquire(t.Context(), "order")
					}
					require.Regexp(t, "(?i)"+string(top), err)
					require.ErrorIs(t, err, holdfast.ErrInvalid)
				})
			}
		})
	}
}

// Every majority of these two addresses includes both.
func TestMajorityRefusesTheSameServerTwice(t *testing.T) {
	each(t, func(t *testing.T, c Client) {
		server := redistest.Start(t)
		alias := faultproxy.NewStream(t, server.Addr())
		l, err := newMajority(t, c, []Target{AtServer(server), AtAddr(alias.Addr())}, durable...)
		require.NoError(t, err)
		_, err = l.Acquire(t.Context(), "order")
		require.ErrorIs(t, err, holdfast.ErrInvalid)
		same, ok := errors.AsType[*redlock.SameServerError](err)
		require.True(t, ok, err)
		require.Contains(t, same.Addrs, server.Addr())
	}, haveMajority)
}
