package tests

import (
	"context"
	"net"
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
	"github.com/holdfast-go/holdfast/internal/memredis"
	"github.com/holdfast-go/holdfast/internal/redis/keyspace"
	"github.com/holdfast-go/holdfast/internal/redistest"
)

// These tests check when a retried release that finds no lock may take that for the work of an earlier try.

// waysToRelease are the ways to release. Each takes its keys, which are in one hash slot, and returns the release.
var waysToRelease = map[string]func(*testing.T, *Locker) func() error{
	"Release": func(t *testing.T, l *Locker) func() error { return hold(t, l, "{k}a").Release },
	"batch": func(t *testing.T, l *Locker) func() error {
		// Fewer keys would be released one by one.
		all, err := l.AcquireAll(t.Context(), []string{"{k}a", "{k}b", "{k}c", "{k}d", "{k}e", "{k}f", "{k}g", "{k}h"})
		require.NoError(t, err)
		return all.Release
	},
}

// The first try times out while it waits for a connection. Meanwhile the key may be evicted.
func TestReleaseThatTimesOutInADialHidesNoLoss(t *testing.T) {
	for name, take := range waysToRelease {
		for _, adapter := range []string{"go-redis", "connector"} {
			for evicted, want := range map[bool]error{true: ErrLost, false: nil} {
				t.Run(name+" "+adapter, func(t *testing.T) {
					networkBubble(t, func(t *testing.T, m *miniredis.Miniredis, n *network) {
						var dialsHang atomic.Bool
						l := newTestLocker(t, adapters[adapter](n.client(t, func(o *redis.Options) {
							o.Dialer = func(ctx context.Context, network, addr string) (net.Conn, error) {
								for dialsHang.Load() && ctx.Err() == nil {
									time.Sleep(10 * time.Millisecond)
								}
								return n.dial(ctx, network, addr)
							}
						})))
						release := take(t, l)
						dialsHang.Store(true)
						n.CutAll()
						// Otherwise the release might go out on a connection that is broken.
						tryAcquire(t.Context(), l, "other").fails(t, ErrUnavailable)
						if evicted {
							m.FlushAll()
						}
						time.AfterFunc(3*time.Second, func() { dialsHang.Store(false) })
						require.ErrorIs(t, release(), want)
					})
				})
			}
		}
	}
}

// movingCluster is two servers, of which one has all slots.
type movingCluster struct {
	nets   []*network
	client *redis.ClusterClient
	owner  atomic.Int32
}

func movingClusterBubble(t *testing.T, fn func(t *testing.T, c *movingCluster)) {
	t.Helper()
	redistest.NoServer(t)
	memredis.DropPooledTimers()
	defer memredis.DropPooledTimers()
	synctest.Test(t, func(t *testing.T) {
		const loopback, elsewhere = "127.0.0.1", "192.0.2.1" // as in clusterClient
		c := &movingCluster{nets: servers(t, 2)}
		c.client = closeAtEnd(t, redis.NewClusterClient(&redis.ClusterOptions{
			Protocol: 2, DisableIdentity: true, PoolSize: enoughConns,
			Dialer: func(ctx context.Context, network, addr string) (net.Conn, error) {
				return c.nets[0].memory.Dial(ctx, network, strings.Replace(addr, elsewhere, loopback, 1))
			},
			ClusterSlots: func(context.Context) ([]redis.ClusterSlot, error) {
				addr := strings.Replace(c.nets[c.owner.Load()].Addr(), loopback, elsewhere, 1)
				return []redis.ClusterSlot{{End: keyspace.Slots - 1, Nodes: []redis.ClusterNode{{Addr: addr}}}}, nil
			},
		}))
		fn(t, c)
	})
}

// moveAfter gives the slots to the second server, without their keys, as a new primary does that never had them.
func (c *movingCluster) moveAfter(d time.Duration) {
	time.AfterFunc(d, func() {
		c.owner.Store(1)
		c.client.ReloadState(context.Background())
	})
}

func TestRetriedReleaseOnAnotherServerHidesNoLoss(t *testing.T) {
	for name, take := range waysToRelease {
		t.Run(name, func(t *testing.T) {
			movingClusterBubble(t, func(t *testing.T, c *movingCluster) {
				release := take(t, newTestLocker(t, c.client))
				c.nets[0].Hang()
				c.moveAfter(100 * time.Millisecond)
				require.ErrorIs(t, release(), ErrLost)
			})
		})
	}
}

func TestBackgroundReleaseOnAnotherServerHidesNoLoss(t *testing.T) {
	movingClusterBubble(t, func(t *testing.T, c *movingCluster) {
		k := hold(t, newTestLocker(t, c.client, WithTTL(time.Minute)), "k")
		c.nets[0].Hang()
		require.ErrorIs(t, k.Release(), ErrUnavailable)
		c.moveAfter(0)
		time.Sleep(15 * time.Second)
		require.Positive(t, c.nets[1].CountMatch(isScript))
		require.ErrorIs(t, k.Release(), ErrLost)
	})
}

// The Locker knows the new server before the release, whose first reply is lost there.
func TestRetriedReleaseAfterAMoveIsNoLossOnlyIfTheLockWasRenewedThere(t *testing.T) {
	for keyMoves, want := range map[bool]error{false: ErrLost, true: nil} {
		movingClusterBubble(t, func(t *testing.T, c *movingCluster) {
			l := newTestLocker(t, c.client)
			k := hold(t, l, "k")
			c.moveAfter(0)
			time.Sleep(500 * time.Millisecond)
			if keyMoves {
				require.NoError(t, c.nets[1].m.Set("k", k.Owner()))
				c.nets[1].m.SetTTL("k", defaultTTL)
				time.Sleep(defaultTTL / 3)
			}
			require.NoError(t, l.Do(t.Context(), "other", noWork)) // The server learns the scripts.
			dropped := c.nets[1].onNext(isScript, faultproxy.DropReplyAndClose())
			require.ErrorIs(t, k.Release(), want)
			require.Equal(t, 1, dropped.Fired())
		})
	}
}

func TestRetriedReleaseOnTheSameMemberIsNoLoss(t *testing.T) {
	for name, take := range waysToRelease {
		t.Run(name, func(t *testing.T) {
			movingClusterBubble(t, func(t *testing.T, c *movingCluster) {
				l := newTestLocker(t, c.client)
				require.NoError(t, take(t, l)()) // The server learns the scripts.
				release := take(t, l)
				dropped := c.nets[0].onNext(isScript, faultproxy.DropReplyAndClose())
				require.NoError(t, release())
				require.Equal(t, 1, dropped.Fired())
			})
		})
	}
}
