package diagnosis_test

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/fencing"
	"github.com/holdfast-go/holdfast/internal/faultproxy"
	"github.com/holdfast-go/holdfast/internal/redis/keyspace"
	"github.com/holdfast-go/holdfast/internal/redistest"
)

// balanced makes a client connect to the servers in turn, as through a load balancer.
func balanced(servers ...*redistest.Server) func(*redis.Options) {
	var dials atomic.Int64
	return func(o *redis.Options) {
		o.Dialer = func(ctx context.Context, network, _ string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, network, servers[int(dials.Add(1)-1)%len(servers)].Addr())
		}
	}
}

func TestAddressOfSeveralServers(t *testing.T) {
	t.Parallel()
	a, b := redistest.Start(t), redistest.Start(t)
	aclUser(t, a, documentedRights...)
	aclUser(t, b, documentedRights...)
	for name, c := range map[string]redis.UniversalClient{
		"plain":        a.Client(balanced(a, b)),
		"one in five":  a.Client(balanced(a, a, a, a, b)),
		"pool of one":  a.Client(balanced(a, b), func(o *redis.Options) { o.PoolSize = 1 }),
		"without INFO": a.Client(balanced(a, b), func(o *redis.Options) { o.Username, o.Password = "app", "secret" }),
		"wrapped":      struct{ redis.UniversalClient }{a.Client(balanced(a, b))},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			requireFinding(t, diagnosed(t, c, holdfast.WithPrefix("locks:")), "address", holdfast.DiagnosisBad, "several independent servers")
		})
	}
	replica := redistest.Start(t, redistest.ReplicaOf(a))
	requireFinding(t, diagnosed(t, a.Client(balanced(a, replica))), "address", holdfast.DiagnosisBad, "to a replica")
}

// sharding starts a proxy that sends each command to the server of its first key, of which it
// hashes what tag returns. A strict one refuses scripts with keys on several servers.
func sharding(t *testing.T, servers []*redistest.Server, tag func(string) string, strict bool) *redis.Client {
	serverOf := func(key string) *redistest.Server {
		return servers[keyspace.Slot(fmt.Sprintf("%x", tag(key)))%len(servers)]
	}
	proxy := faultproxy.NewFake(t, func(cmd []string) []byte {
		var keys []string
		switch cmd[0] {
		case "set", "get", "del":
			keys = cmd[1:2]
		case "eval", "evalsha":
			n, _ := strconv.Atoi(cmd[2])
			keys = cmd[3 : 3+n]
		default:
			return faultproxy.ErrorReply("ERR unsupported command")
		}
		if strict && slices.ContainsFunc(keys, func(key string) bool { return serverOf(key) != serverOf(keys[0]) }) {
			return faultproxy.ErrorReply("CROSSSLOT Keys in request don't hash to the same slot")
		}
		var args []any
		for _, arg := range cmd {
			args = append(args, arg)
		}
		reply, err := serverOf(keys[0]).Admin().Do(t.Context(), args...).Result()
		if err != nil && !errors.Is(err, redis.Nil) {
			return faultproxy.ErrorReply(err.Error())
		}
		return encode(reply)
	})
	return servers[0].Client(func(o *redis.Options) { o.Addr = proxy.Addr() })
}

func encode(reply any) []byte {
	switch reply := reply.(type) {
	case int64:
		return faultproxy.IntReply(reply)
	case string:
		return faultproxy.BulkReply(reply)
	case []any:
		var elements [][]byte
		for _, e := range reply {
			elements = append(elements, encode(e))
		}
		return faultproxy.ArrayReply(elements...)
	}
	return faultproxy.NilReply()
}

func TestProxyThatSpreadsKeys(t *testing.T) {
	t.Parallel()
	servers := redistest.StartN(t, 3)
	for _, c := range []struct {
		tag    func(string) string
		strict bool
		prefix string
		level  holdfast.Level
		text   string
	}{
		{strings.Clone, false, "", holdfast.DiagnosisBad, "does not keep hash tags"},
		{strings.Clone, false, "{locks}:", holdfast.DiagnosisBad, "does not keep hash tags"},
		{keyspace.Tag, false, "", holdfast.DiagnosisBad, "server of its first key"},
		{keyspace.Tag, false, "{locks}:", holdfast.DiagnosisOK, "find all"},
		{keyspace.Tag, true, "", holdfast.DiagnosisOK, "spread over shards"},
	} {
		d := diagnosed(t, sharding(t, servers, c.tag, c.strict), holdfast.WithPrefix(c.prefix), holdfast.WithFencing(fencing.ClockFloor))
		requireFinding(t, d, "routing", c.level, c.text)
		requireFinding(t, d, "clock", holdfast.DiagnosisOK)
		require.Equal(t, c.level == holdfast.DiagnosisBad, d.Err() != nil, listed(d))
	}
}

func TestMultiDBClient(t *testing.T) {
	t.Parallel()
	c, err := redis.NewMultiDBClient(t.Context(), &redis.MultiDBOptions{
		Clients: []redis.MultiDBClientConfig{{Options: &redis.Options{Addr: redistest.Start(t).Addr()}, Weight: 1}},
	})
	require.NoError(t, err)
	defer func() { _ = c.Close() }()
	requireFinding(t, diagnosed(t, c), "client", holdfast.DiagnosisBad, "MultiDBClient")
}

func TestDiagnoseReplicas(t *testing.T) {
	t.Parallel()
	set := redistest.StartSentinel(t)
	d := diagnosed(t, set.Client())
	require.NoError(t, d.Err())
	for _, f := range d.Findings {
		require.Equal(t, set.Primary.Addr(), f.Server)
	}
	requireFinding(t, d, "replicas", holdfast.DiagnosisWarning, "Replicas connected: 1.", "WithReplicas")
	requireFinding(t, d, "min-replicas", holdfast.DiagnosisWarning, "is off")
	for _, client := range []redis.UniversalClient{set.Client(), struct{ *redis.Client }{set.Client()}, set.Primary.Client()} {
		requireFinding(t, diagnosed(t, client), "outage", holdfast.DiagnosisWarning, "Not known", "down-after-milliseconds to at most 12000")
		requireFinding(t, diagnosed(t, client, holdfast.WithTTL(time.Minute)), "outage", holdfast.DiagnosisWarning, "Not known")
		requireFinding(t, diagnosed(t, client, holdfast.WithTTL(70*time.Second)), "outage", holdfast.DiagnosisOK, "Not known")
	}
	service := aclUser(t, set.Primary, append([]string{"+info"}, documentedRights...)...)
	requireNo(t, diagnosed(t, service, holdfast.WithPrefix("locks:")), "outage", holdfast.DiagnosisWarning)
	requireFinding(t, d, "rights", holdfast.DiagnosisOK)
	require.NoError(t, set.Primary.Admin().ConfigSet(t.Context(), "min-replicas-to-write", "1").Err())
	d = diagnosed(t, set.Client(), holdfast.WithReplicas(1, time.Second))
	requireFinding(t, d, "replicas", holdfast.DiagnosisOK, "WithReplicas waits for 1")
	requireFinding(t, d, "min-replicas", soundVersion(t), "is 1, ")
	requireFinding(t, diagnosed(t, set.Client(), holdfast.WithReplicas(2, time.Second)), "replicas", holdfast.DiagnosisBad, "needs 2")

	d = diagnosed(t, set.Client(func(o *redis.FailoverOptions) { o.ReplicaOnly = true }))
	requireFinding(t, d, "role", holdfast.DiagnosisBad, "It is a replica", "ReplicaOnly", "NewUniversalClient")
	d = diagnosed(t, set.Replica.Client())
	requireFinding(t, d, "role", holdfast.DiagnosisBad, "It is a replica")
	requireFinding(t, d, "writes", holdfast.DiagnosisBad, "READONLY")
	requireFinding(t, diagnosed(t, set.Sentinels[0].Client()), "role", holdfast.DiagnosisBad, "It is a Sentinel")
	requireNothingLeft(t, set.Primary)
	redistest.Eventually(t, patience, "nothing on the replica", func() bool {
		return set.Replica.Admin().DBSize(t.Context()).Val() == 0
	})
}

func TestDiagnoseACluster(t *testing.T) {
	t.Parallel()
	set := redistest.StartCluster(t, 3)
	of := func(d *holdfast.Diagnosis, node int) *holdfast.Diagnosis {
		return &holdfast.Diagnosis{Findings: slices.DeleteFunc(slices.Clone(d.Findings), func(f holdfast.Finding) bool { return f.Server != set.Nodes[node].Addr() })}
	}
	c := set.Client()
	for _, client := range []redis.UniversalClient{c, struct{ *redis.ClusterClient }{c}} {
		d := diagnosed(t, client, holdfast.WithFencing())
		require.NoError(t, d.Err())
		for i, node := range set.Nodes {
			requireFinding(t, of(d, i), "cluster", holdfast.DiagnosisOK, "all slots")
			requireFinding(t, of(d, i), "rights", holdfast.DiagnosisOK, "has all permissions")
			requireNothingLeft(t, node)
		}
	}
	d := diagnosed(t, c, holdfast.WithPrefix("{locks}:"))
	require.NoError(t, d.Err())
	require.Equal(t, 2, strings.Count(listed(d), "were not checked"))
	require.Equal(t, 1, strings.Count(listed(d), "has all permissions"))

	d = diagnosed(t, set.Nodes[0].Client())
	requireFinding(t, d, "cluster", holdfast.DiagnosisBad, "not a Cluster client")

	limited := func(rules ...string) *redis.ClusterClient {
		for _, node := range set.Nodes {
			aclUser(t, node, rules...)
		}
		return set.Client(func(o *redis.ClusterOptions) { o.Username, o.Password = "app", "secret" })
	}
	if !redistest.Before(t, 7, 0) { // whose users have all subcommands or none, and no sharded channels
		d = diagnosed(t, limited("~*", "&*", "+@all", "-cluster|info", "-ssubscribe"))
		requireFinding(t, d, "cluster", holdfast.DiagnosisWarning, "Not known: CLUSTER INFO is refused (NOPERM", "+cluster|info")
		requireFinding(t, d, "rights", holdfast.DiagnosisWarning, "SSUBSCRIBE is refused (NOPERM")
	}
	limited("~*", "&*", "+@all", "-readonly")
	d = diagnosed(t, set.Client(func(o *redis.ClusterOptions) { o.Username, o.Password, o.ReadOnly = "app", "secret", true }))
	require.ErrorContains(t, d.Err(), "+readonly")
	d = diagnosed(t, limited("~*", "&*", "+@all", "-cluster"))
	require.Len(t, d.Findings, 1)
	requireFinding(t, d, "cluster", holdfast.DiagnosisBad, "cannot list the Cluster's nodes (NOPERM", "+cluster|shards")

	set.Nodes[1].Kill()
	d = diagnosed(t, c)
	requireFinding(t, of(d, 0), "rights", holdfast.DiagnosisOK)
	require.Len(t, of(d, 1).Findings, 1)
	requireFinding(t, of(d, 1), "reachable", holdfast.DiagnosisBad, "does not answer")
	require.ErrorIs(t, d.Err(), holdfast.ErrUnavailable)
	redistest.Eventually(t, patience, "the cluster is down", func() bool {
		return strings.Contains(set.Nodes[0].Admin().ClusterInfo(t.Context()).Val(), "cluster_state:fail")
	})
	d = diagnosed(t, set.Nodes[0].Client())
	requireFinding(t, d, "cluster", holdfast.DiagnosisBad, "The Cluster is down")
	requireFinding(t, d, "writes", holdfast.DiagnosisBad, "CLUSTERDOWN")
}

func TestDiagnoseARing(t *testing.T) {
	t.Parallel()
	a, b := redistest.Start(t), redistest.Start(t)
	ring := redis.NewRing(&redis.RingOptions{
		Addrs: map[string]string{"a": a.Addr(), "b": b.Addr()}, HeartbeatFrequency: 20 * time.Millisecond,
		MaxRetries: -1, DialerRetries: 1,
		HeartbeatFn: func(ctx context.Context, shard *redis.Client) bool { return shard.Ping(ctx).Err() == nil },
	})
	defer func() { _ = ring.Close() }()
	d := diagnosed(t, ring)
	require.NoError(t, d.Err())
	requireFinding(t, d, "client", holdfast.DiagnosisWarning, "always returns true")
	require.Equal(t, 2, strings.Count(listed(d), "has all permissions"))
	requireFinding(t, d, "shards", holdfast.DiagnosisWarning, "list of shards")
	requireNothingLeft(t, a)
	requireNothingLeft(t, b)
	b.Kill()
	redistest.Eventually(t, patience, "the shard is out", func() bool { return ring.Len() == 1 })
	d = diagnosed(t, ring)
	requireFinding(t, d, "reachable", holdfast.DiagnosisBad, "the Ring has taken it out")
	require.ErrorContains(t, d.Err(), b.Addr())
	a.Kill()
	redistest.Eventually(t, patience, "all shards are out", func() bool { return ring.Len() == 0 })
	_, err := holdfast.Diagnose(t.Context(), ring)
	require.ErrorIs(t, err, holdfast.ErrUnavailable)
}

func TestDiagnoseARingThatNewRefuses(t *testing.T) {
	t.Parallel()
	ring := redis.NewRing(&redis.RingOptions{Addrs: map[string]string{"a": redistest.Start(t).Addr(), "b": redistest.Start(t).Addr()}})
	defer func() { _ = ring.Close() }()
	requireFinding(t, diagnosed(t, ring), "client", holdfast.DiagnosisBad, "HeartbeatFn")
}

// A Ring of one shard cannot fail over to another, but it can get a second one.
func TestDiagnoseARingOfOneShard(t *testing.T) {
	t.Parallel()
	ring := redis.NewRing(&redis.RingOptions{Addrs: map[string]string{"a": redistest.Start(t).Addr()}})
	defer func() { _ = ring.Close() }()
	d := diagnosed(t, ring)
	requireFinding(t, d, "shards", holdfast.DiagnosisWarning, "list of shards")
	requireNo(t, d, "client", holdfast.DiagnosisWarning)
}
