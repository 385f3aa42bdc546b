package rueidis

import (
	"context"
	"strings"
	"testing"
	"time"

	driver "github.com/redis/rueidis"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/holdfasttest"
	"github.com/holdfast-go/holdfast/internal/redistest"
	"github.com/holdfast-go/holdfast/store/redisconn"
)

func connect(t *testing.T, option driver.ClientOption) driver.Client {
	t.Helper()
	client, err := driver.NewClient(option)
	require.NoError(t, err)
	t.Cleanup(client.Close)
	return client
}

func TestTopologies(t *testing.T) {
	redistest.Long(t)
	for name, start := range map[string]func(*testing.T) driver.ClientOption{
		"server": func(t *testing.T) driver.ClientOption {
			return driver.ClientOption{InitAddress: []string{redistest.Start(t).Addr()}, ConnLifetime: 200 * time.Millisecond}
		},
		"Sentinel with RESP2": func(t *testing.T) driver.ClientOption {
			set := redistest.StartSentinel(t)
			return driver.ClientOption{
				InitAddress: set.SentinelAddrs(), Sentinel: driver.SentinelOption{MasterSet: set.MasterName}, AlwaysRESP2: true, DisableCache: true,
			}
		},
		"Cluster": func(t *testing.T) driver.ClientOption {
			return driver.ClientOption{InitAddress: []string{redistest.StartCluster(t, 3).Nodes[0].Addr()}}
		},
	} {
		t.Run(name, func(t *testing.T) {
			if redistest.Alone(t) { // TestStore must have all Lockers of its process
				holdfasttest.TestClient(t, adapt(connect(t, start(t))))
			}
		})
	}
}

func TestNilClient(t *testing.T) {
	_, err := New(nil)
	require.ErrorIs(t, err, holdfast.ErrInvalid)
}

func TestErrorsKeepTheirCodes(t *testing.T) {
	client := adapt(connect(t, driver.ClientOption{InitAddress: []string{redistest.Start(t).Addr()}}))
	for _, text := range []string{"ERR max number of clients reached", "ERR DB index is out of range", "READONLY no writes"} {
		reply := client.Do(t.Context(), redisconn.Command{Args: []string{"eval", "return {err = ARGV[1]}", "0", text}})
		require.Equal(t, redisconn.ServerError(text), reply.Err)
	}
}

// With SendToReplicas the former primary answers reads, so only a write makes the client learn of its successor.
func TestFailoverToANewMemberWithReadsFromReplicas(t *testing.T) {
	set, ctx := redistest.StartCluster(t, 2), t.Context()
	client := connect(t, driver.ClientOption{
		InitAddress: []string{set.Nodes[0].Addr()}, SendToReplicas: func(cmd driver.Completed) bool { return cmd.IsReadOnly() },
	})
	l, err := New(client, holdfast.WithWait(30*time.Second), holdfast.WithGrace(0))
	require.NoError(t, err)
	defer l.Close()
	nothing := func(context.Context) error { return nil }
	require.NoError(t, l.Do(ctx, "{b}before", nothing))
	require.NoError(t, set.AddReplica(0).Admin().Do(ctx, "cluster", "failover", "takeover").Err())
	redistest.Eventually(t, time.Minute, "the former primary is a replica", func() bool {
		return strings.Contains(set.Nodes[0].Admin().Info(ctx, "replication").Val(), "master_link_status:up")
	})
	require.NoError(t, l.Do(ctx, "{b}after", nothing))
}
