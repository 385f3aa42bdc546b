package main

import (
	"strconv"
	"testing"
	"time"

	"github.com/holdfast-go/holdfast/internal/faultproxy"
	"github.com/holdfast-go/holdfast/internal/lab/table"
	"github.com/holdfast-go/holdfast/internal/redistest"
)

// topology is a way to run Redis.
type topology struct {
	name   string
	kind   table.Topology
	events []event
	start  func(testing.TB) stage
}

var (
	allEvents = []event{planned, crash, restart, restartNewcomer}
	oneServer = topology{"one server", table.Server, []event{restart, restartNewcomer}, startServer}

	topologies = []topology{
		oneServer,
		{"Sentinel", table.Sentinel, allEvents, startSentinel},
		{"Cluster", table.Cluster, allEvents, startCluster},
		{"moving address", table.Server, allEvents, startMovingAddress},
		{"proxy", table.Server, allEvents, startProxy},
	}
)

func startServer(t testing.TB) stage {
	server := redistest.Start(t)
	return stage{target: table.AtServer(server), primary: server}
}

// startSentinel starts a primary with two replicas. It restores the defaults of Redis that package redistest shortens,
// since those decide how long clients stay on an old primary.
func startSentinel(t testing.TB) stage {
	set := redistest.StartSentinel(t)
	s := stage{target: table.AtSentinels(set), primary: set.Primary, replicas: []*redistest.Server{set.Replica, set.AddReplica()}}
	for _, server := range append([]*redistest.Server{s.primary}, s.replicas...) {
		do(t, server, "config", "set", "repl-diskless-sync-delay", 5)
	}
	for _, sentinel := range set.Sentinels {
		do(t, sentinel, "sentinel", "set", set.MasterName, "failover-timeout", 180000)
		// Before Redis 7 this fails, and the periods were never changed.
		_ = sentinel.Admin().Do(t.Context(), "sentinel", "debug", "ping-period", 1000, "publish-period", 2000, "info-period", 10000).Err()
	}
	leader := set.Sentinels[0]
	s.failOver = func() {
		do(t, leader, "sentinel", "failover", set.MasterName)
		awaitRole(t, set.Primary, "slave")
	}
	s.replace = func() {
		// Only one Sentinel sees the crash, and sooner than after 30 s: a split vote would take six minutes.
		do(t, leader, "sentinel", "set", set.MasterName, "quorum", 1, "down-after-milliseconds", 3000)
		awaitRole(t, set.Replica, "master")
	}
	return s
}

func startCluster(t testing.TB) stage {
	set := redistest.StartCluster(t, 3)
	replica := set.AddReplica(0) // node 0 has the slot of hashTag
	for _, node := range set.Nodes {
		redistest.Eventually(t, patience, "all voters know the replica", func() bool {
			return replies(t, node, "slave", "cluster", "nodes")
		})
	}
	elected := func() { awaitRole(t, replica, "master") }
	return stage{
		target: table.AtCluster(set), primary: set.Nodes[0], replicas: []*redistest.Server{replica},
		failOver: func() {
			sleep(t.Context(), lagTime)
			do(t, replica, "cluster", "failover")
			elected()
		},
		replace: elected,
	}
}

// startMovingAddress starts what a DNS name or a Kubernetes Service is: only new connections go to a new primary.
func startMovingAddress(t testing.TB) stage {
	primary := redistest.Start(t)
	address := faultproxy.NewStream(t, primary.Addr())
	return behind(t, table.AtAddr(address.Addr()), primary, address.SetBackend)
}

// startProxy starts a proxy that speaks the protocol, and keeps its clients' connections through all events.
func startProxy(t testing.TB) stage {
	primary := redistest.Start(t)
	gateway := faultproxy.NewGateway(t, primary.Addr())
	to := table.AtAddr(gateway.Addr())
	to.NoTracking = true
	return behind(t, to, primary, gateway.SetBackend)
}

// demotionDelay is how long an old primary goes on taking writes after its address has moved; as with Sentinel.
const demotionDelay = 10 * time.Second

// behind returns the stage of a primary and a new replica, behind an address that point moves.
func behind(t testing.TB, to table.Target, primary *redistest.Server, point func(addr string)) stage {
	replica := primary.StartReplica()
	return stage{
		target: to, primary: primary, replicas: []*redistest.Server{replica},
		failOver: func() {
			do(t, replica, "replicaof", "no", "one")
			sleep(t.Context(), lagTime)
			point(replica.Addr())
			sleep(t.Context(), demotionDelay)
			do(t, primary, "replicaof", "127.0.0.1", strconv.Itoa(replica.Port()))
			do(t, primary, "client", "kill", "type", "normal")
			do(t, primary, "client", "kill", "type", "pubsub")
		},
		replace: func() {
			sleep(t.Context(), downTime)
			do(t, replica, "replicaof", "no", "one")
			point(replica.Addr())
		},
	}
}
