package main

import (
	"fmt"

	"github.com/redis/go-redis/v9"

	"github.com/holdfast-go/holdfast/internal/redistest"
)

// topology is how the servers of a job form one Redis. The zero value is a single server.
type topology string

const (
	sentinel topology = "sentinel"
	cluster  topology = "cluster"
)

// topologies returns the main workloads on a Sentinel set and on a Cluster.
func (sc scale) topologies() (all []workload) {
	list := named("bare go-redis", "bare rueidis", "redislock", "holdfast")
	for _, on := range []struct {
		topology topology
		title    string
	}{{sentinel, "Sentinel"}, {cluster, "Cluster of three"}} {
		for _, w := range []workload{
			sc.alternating("one", "1 goroutine", list, false),
			{
				id: "many", title: "64 goroutines, keys of their own", rows: []figure{figRate}, rounds: sc.rounds,
				job: job{Kind: "slices", Workers: 64, Duration: sc.cycles},
			},
			sc.waking(), sc.holding(),
		} {
			w.id, w.title = fmt.Sprint(on.topology, "-", w.id), on.title+", "+w.title
			w.subjects, w.job.Topology = list, on.topology
			all = append(all, w)
		}
	}
	return all
}

// addTopology starts the servers of a job. Only primaries count as the trial's servers.
func (t *trial) addTopology(j job) {
	switch j.Topology {
	case sentinel:
		set := redistest.StartSentinel(t)
		t.servers, t.addrs, t.masterName = []*redistest.Server{set.Primary}, set.SentinelAddrs(), set.MasterName
		for _, s := range append([]*redistest.Server{set.Primary, set.Replica}, set.Sentinels...) {
			t.pids = append(t.pids, s.PID())
		}
	case cluster:
		t.servers = redistest.StartCluster(t, 3).Nodes
		for _, s := range t.servers {
			t.addrs, t.pids = append(t.addrs, s.Addr()), append(t.pids, s.PID())
		}
	default:
		t.addServer(j.roundTrip)
	}
}

// oneRedis returns the go-redis client, with its defaults, of a job that is not on a majority.
func oneRedis(s settings) redis.UniversalClient {
	switch s.topology {
	case sentinel:
		return redis.NewFailoverClient(&redis.FailoverOptions{MasterName: s.masterName, SentinelAddrs: s.addrs, Dialer: s.wire.dial})
	case cluster:
		return redis.NewClusterClient(&redis.ClusterOptions{Addrs: s.addrs, Dialer: s.wire.dial})
	}
	return goRedis(s, s.addrs[0])
}
