package holdfast

import (
	"context"
	"net"
	"strings"
	"testing"

	"github.com/alicebob/miniredis/v2"
	"github.com/alicebob/miniredis/v2/server"
	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast/internal/memredis"
	"github.com/holdfast-go/holdfast/internal/redis/clients"
	"github.com/holdfast-go/holdfast/internal/redis/keyspace"
)

// topologyBubbles is networkBubble three times: the server stands alone, behind a Sentinel, and in a Cluster.
func topologyBubbles(t *testing.T, fn func(t *testing.T, m *miniredis.Miniredis, n *network)) {
	t.Helper()
	for name, kind := range map[string]clients.Kind{"single": clients.Single, "sentinel": clients.Sentinel, "cluster": clients.Cluster} {
		t.Run(name, func(t *testing.T) {
			networkBubble(t, func(t *testing.T, m *miniredis.Miniredis, n *network) {
				n.kind = kind
				fn(t, m, n)
			})
		})
	}
}

// topologyClient returns a client of the network's kind. Of the changes only retries and the read timeout
// apply to Sentinel and Cluster clients.
func (n *network) topologyClient(t *testing.T, change ...func(*redis.Options)) redis.UniversalClient {
	t.Helper()
	const primary, sentinel = "192.0.2.1", "192.0.2.2:1" // names in memory: nothing is sent to them
	var o redis.Options
	for _, f := range change {
		f(&o)
	}
	switch n.kind {
	case clients.Sentinel:
		m := memredis.NewMiniredis(t)
		memredis.Host(n.memory, sentinel, m)
		require.NoError(t, m.Server().Register("SENTINEL", func(c *server.Peer, _ string, args []string) {
			if strings.EqualFold(args[0], "get-master-addr-by-name") {
				c.WriteStrings([]string{primary, "1"})
			} else {
				c.WriteLen(0)
			}
		}))
		return closeAtEnd(t, redis.NewFailoverClient(&redis.FailoverOptions{
			MasterName: "main", SentinelAddrs: []string{sentinel}, MaxRetries: o.MaxRetries, ReadTimeout: o.ReadTimeout,
			Protocol: 2, DisableIdentity: true, PoolSize: enoughConns,
			Dialer: func(ctx context.Context, network, addr string) (net.Conn, error) {
				if addr == sentinel {
					return n.memory.Dial(ctx, network, addr)
				}
				return n.dial(ctx, network, addr)
			},
		}))
	case clients.Cluster:
		return closeAtEnd(t, redis.NewClusterClient(&redis.ClusterOptions{
			MaxRedirects: o.MaxRetries, ReadTimeout: o.ReadTimeout,
			Protocol: 2, DisableIdentity: true, PoolSize: enoughConns, Dialer: n.dial,
			ClusterSlots: func(context.Context) ([]redis.ClusterSlot, error) {
				return []redis.ClusterSlot{{End: keyspace.Slots - 1, Nodes: []redis.ClusterNode{{Addr: primary + ":1"}}}}, nil
			},
		}))
	}
	return n.client(t, change...)
}
