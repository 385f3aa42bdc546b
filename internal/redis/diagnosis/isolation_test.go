package diagnosis_test

import (
	"context"
	"fmt"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/internal/faultproxy"
	"github.com/holdfast-go/holdfast/internal/redistest"
)

// asSentinelClient makes a client look like one that has asked Sentinels for its server.
func asSentinelClient(c *redis.Client) *redis.Client {
	dialer, addr := c.Options().Dialer, c.Options().Addr
	c.Options().Addr = "FailoverClient"
	c.Options().Dialer = func(ctx context.Context, network, _ string) (net.Conn, error) { return dialer(ctx, network, addr) }
	return c
}

func TestIsolatedPrimary(t *testing.T) {
	t.Parallel()
	const (
		silentReplica = "role:master\r\nmaster_replid:1\r\nconnected_slaves:1\r\nslave0:ip=127.0.0.2,port=1,state=online,offset=1,lag=5\r\n"
		first         = "addr=127.0.0.2:1 name=sentinel-a-cmd idle=0\naddr=127.0.0.3:1 name=sentinel-b-cmd idle=5\n"
		oneSilent     = first + "addr=127.0.0.4:1 name=sentinel-c-cmd idle=0\n"
		twoSilent     = first + "addr=127.0.0.4:1 name=sentinel-c-cmd idle=5\n"
		twoFailed     = "a :1 myself,master - 0 0 1 connected 0-16381\nb :2 master,fail? - 1 1 2 connected 16382\nc :3 master,fail? - 1 1 3 connected 16383\n"
	)
	s := redistest.Start(t)
	clientOf := func(info, command, reply string) *redis.Client {
		p := faultproxy.New(t, s.Addr())
		asks := func(cmd []string) bool { return strings.HasPrefix(strings.ToLower(strings.Join(cmd, " ")), command) }
		p.Inject(faultproxy.Rule{Match: faultproxy.Command("INFO"), Do: faultproxy.Raw(faultproxy.BulkReply(info))})
		p.Inject(faultproxy.Rule{Match: asks, Do: faultproxy.Raw(faultproxy.BulkReply(reply))})
		return s.Client(func(o *redis.Options) { o.Addr = p.Addr() })
	}

	// A verdict that the machine has delayed is reported as not known, so the test asks again.
	requireIsolation := func(client *redis.Client, level holdfast.Level, parts ...string) {
		t.Helper()
		var d *holdfast.Diagnosis
		redistest.Eventually(t, time.Minute, "a verdict comes in time", func() bool {
			d = diagnosed(t, client)
			return !strings.Contains(listed(d), "too slowly")
		})
		requireFinding(t, d, "isolation", level, parts...)
	}
	isolated := asSentinelClient(clientOf(silentReplica, "client list", twoSilent))
	requireIsolation(isolated, holdfast.DiagnosisBad, "most of its Sentinels", "CLIENT KILL")
	requireIsolation(clientOf(silentReplica, "client list", twoSilent), holdfast.DiagnosisWarning, "does not ask the Sentinels")
	requireIsolation(clientOf(silentReplica+"redis_mode:cluster\r\n", "cluster nodes", twoFailed), holdfast.DiagnosisBad, "primaries of its Cluster")

	require.NotContains(t, listed(diagnosed(t, isolated, holdfast.WithGrace(0))), "isolat")
	require.NotContains(t, listed(diagnosed(t, asSentinelClient(clientOf(silentReplica, "client list", oneSilent)))), "isolat")
}

func TestSplitsThatALockerCannotSee(t *testing.T) {
	t.Parallel()
	primary := "role:master\r\nredis_version:7.0.0\r\nmaster_replid:1\r\nconnected_slaves:1\r\nslave0:ip=127.0.0.2,port=1,offset=1,lag=0\r\n"
	s := redistest.Start(t)
	withSentinelsAt := func(hosts ...int) *redis.Client {
		var list strings.Builder
		for i, host := range hosts {
			fmt.Fprintf(&list, "addr=127.0.0.%d:1 name=sentinel-%d-cmd idle=0\n", host, i)
		}
		p := faultproxy.New(t, s.Addr())
		lists := func(cmd []string) bool {
			return strings.HasPrefix(strings.ToLower(strings.Join(cmd, " ")), "client list")
		}
		p.Inject(faultproxy.Rule{Match: faultproxy.Command("INFO"), Do: faultproxy.Raw(faultproxy.BulkReply(primary))})
		p.Inject(faultproxy.Rule{Match: lists, Do: faultproxy.Raw(faultproxy.BulkReply(list.String()))})
		return asSentinelClient(s.Client(func(o *redis.Options) { o.Addr = p.Addr() }))
	}
	require.NotContains(t, listed(diagnosed(t, withSentinelsAt(2, 3, 4))), "isolation")
	for cause, d := range map[string]*holdfast.Diagnosis{
		"the same IP address": diagnosed(t, withSentinelsAt(6, 6, 6)),
		"+client|setname":     diagnosed(t, withSentinelsAt()),
		"five or more":        diagnosed(t, withSentinelsAt(2, 3, 4, 5, 6)),
		"WithGrace":           diagnosed(t, withSentinelsAt(2, 3, 4), holdfast.WithGrace(time.Second)),
	} {
		requireFinding(t, d, "isolation", holdfast.DiagnosisWarning, cause, "set min-replicas-to-write", "fencing tokens")
	}

	primary += "min_slaves_good_slaves:1\r\n"
	requireFinding(t, diagnosed(t, withSentinelsAt(6, 6, 6)), "isolation", holdfast.DiagnosisOK, "the same IP address", "limits such a split")
}

func TestPermissionToListClientsIsNeededOnlyWithSentinels(t *testing.T) {
	t.Parallel()
	s := redistest.Start(t)
	client := aclUser(t, s, "~*", "&*", "+@all", "-@dangerous", "+info")
	requireFinding(t, diagnosed(t, client), "rights", holdfast.DiagnosisOK)

	withSentinels := asSentinelClient(s.Client(func(o *redis.Options) { o.Username, o.Password = "app", "secret" }))
	d := diagnosed(t, withSentinels)
	requireFinding(t, d, "rights", holdfast.DiagnosisWarning, "two holders", "+client|list")
	requireNo(t, d, "rights", holdfast.DiagnosisOK)

	require.NoError(t, s.Admin().Do(t.Context(), "acl", "setuser", "app", "+client|list").Err())
	requireFinding(t, diagnosed(t, withSentinels), "rights", holdfast.DiagnosisOK)
}

func TestClusterIsDiagnosedWhileItsLayoutCannotBeLoaded(t *testing.T) {
	redistest.Long(t)
	t.Parallel()
	s := redistest.Start(t)
	var isSplit atomic.Bool
	client := redis.NewClusterClient(&redis.ClusterOptions{ClusterSlots: func(ctx context.Context) ([]redis.ClusterSlot, error) {
		if isSplit.Load() {
			select {
			case <-ctx.Done():
			case <-t.Context().Done():
			}
		}
		return []redis.ClusterSlot{{Start: 0, End: 16383, Nodes: []redis.ClusterNode{{Addr: s.Addr()}}}}, ctx.Err()
	}})
	t.Cleanup(func() { _ = client.Close() })
	require.NoError(t, client.Ping(t.Context()).Err())
	isSplit.Store(true)
	redistest.Eventually(t, time.Minute, "the member is reached", func() bool {
		_, err := holdfast.Diagnose(t.Context(), client)
		return err == nil
	})
}
