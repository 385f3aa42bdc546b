package redistest

import (
	"context"
	"fmt"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
)

const (
	masterName     = "holdfast"
	sentinelCount  = 3
	sentinelQuorum = 2
	discoveryLimit = 20 * time.Second
)

// SentinelSet is a primary with one replica, watched by three Sentinels of which two
// must agree. It is safe for concurrent use, with the restriction of Server. Its
// processes end with the test.
type SentinelSet struct {
	// Primary and Replica are what they were at first; a failover does not change
	// the fields.
	Primary, Replica *Server
	// Sentinels are servers without keys: of the methods of Server those about the
	// process are for them.
	Sentinels []*Server
	// MasterName is what the Sentinels call the primary.
	MasterName string

	t     testing.TB
	added int // replicas besides Replica
}

// StartSentinel starts a set in which everybody knows everybody, so that a failover
// would work. There is none before AllowFailover or WaitFailover: the Sentinels would take a busy
// machine for a dead primary. The options are for the first Primary; only [WithTLS] is for all.
func StartSentinel(t testing.TB, opts ...Option) *SentinelSet {
	t.Helper()
	Long(t)
	s := &SentinelSet{t: t, MasterName: masterName}
	s.Primary = Start(t, opts...)
	s.Replica = s.Primary.StartReplica()
	for range sentinelCount {
		s.Sentinels = append(s.Sentinels, s.startSentinel())
	}
	s.awaitDiscovery()
	return s
}

// AddReplica starts one more replica of the first Primary, and returns it when all Sentinels know it. They prefer
// Replica in a failover.
func (s *SentinelSet) AddReplica() *Server {
	s.t.Helper()
	replica := s.Primary.StartReplica(WithConfig("replica-priority", "200"))
	s.added++
	s.awaitDiscovery()
	return replica
}

func (s *SentinelSet) awaitDiscovery() {
	s.t.Helper()
	for i, sentinel := range s.Sentinels {
		c := s.ask(sentinel)
		Eventually(s.t, discoveryLimit, fmt.Sprintf("sentinel %d knows the others", i), func() bool { return s.knowsAll(c) })
	}
}

// StartSpareSentinel starts another Sentinel of the first Primary. It is not added to Sentinels, and does not wait for the others.
func (s *SentinelSet) StartSpareSentinel(opts ...Option) *Server {
	s.t.Helper()
	return s.startSentinel(opts...)
}

func (s *SentinelSet) startSentinel(opts ...Option) *Server {
	s.t.Helper()
	server := start(s.t, func(c *config) {
		c.sentinel, c.tls = true, s.Primary.config.tls
		c.set("sentinel", fmt.Sprintf("monitor %s 127.0.0.1 %d %d", masterName, s.Primary.port, sentinelQuorum))
		c.set("sentinel", "down-after-milliseconds "+masterName+" 600000")
		c.set("sentinel", "failover-timeout "+masterName+" 3000")
		for _, opt := range opts {
			opt(c)
		}
	})
	// Sentinels find each other and the replica by messages with periods of 2 s and
	// 10 s, and do nothing for 30 s after a pause of 2 s, which a busy machine has.
	// A version that cannot be told otherwise is slower, no more.
	for _, setting := range [][2]string{{"PING-PERIOD", "300"}, {"PUBLISH-PERIOD", "200"}, {"INFO-PERIOD", "500"}, {"TILT-PERIOD", "1000"}} {
		_ = server.Admin().Do(context.Background(), "SENTINEL", "DEBUG", setting[0], setting[1]).Err()
	}
	return server
}

// ask returns a client of one Sentinel, closed at the end of the test.
func (s *SentinelSet) ask(sentinel *Server) *redis.SentinelClient {
	c := redis.NewSentinelClient(&redis.Options{Addr: sentinel.Addr(), TLSConfig: sentinel.TLSConfig()})
	s.t.Cleanup(func() { _ = c.Close() })
	return c
}

// knowsAll reports whether the Sentinel of c could take part in a failover: it knows
// the others, and the replicas as being in sync.
func (s *SentinelSet) knowsAll(c *redis.SentinelClient) bool {
	ctx := context.Background()
	master := c.Master(ctx, s.MasterName).Val()
	if master["flags"] != "master" || master["num-other-sentinels"] != strconv.Itoa(sentinelCount-1) {
		return false
	}
	replicas := c.Replicas(ctx, s.MasterName).Val()
	for _, replica := range replicas {
		if replica["flags"] != "slave" || replica["master-link-status"] != "ok" {
			return false
		}
	}
	return len(replicas) == 1+s.added && c.CkQuorum(ctx, s.MasterName).Err() == nil
}

// SentinelAddrs returns host and port of each Sentinel.
func (s *SentinelSet) SentinelAddrs() []string {
	addrs := make([]string, len(s.Sentinels))
	for i, sentinel := range s.Sentinels {
		addrs[i] = sentinel.Addr()
	}
	return addrs
}

// Client returns a new client that follows failovers, closed at the end of the test.
// The options are go-redis's defaults, but for the addresses and the name, as opts
// change them.
func (s *SentinelSet) Client(opts ...func(*redis.FailoverOptions)) *redis.Client {
	o := &redis.FailoverOptions{MasterName: s.MasterName, SentinelAddrs: s.SentinelAddrs(), TLSConfig: s.Primary.TLSConfig()}
	for _, f := range opts {
		f(o)
	}
	c := redis.NewFailoverClient(o)
	s.t.Cleanup(func() { _ = c.Close() })
	return c
}

// BeginFailover has the first Sentinel begin a planned failover. It retries, because a Sentinel refuses
// while its last INFO from the replica is stale, as after a pause of the machine.
func (s *SentinelSet) BeginFailover() {
	s.t.Helper()
	c := s.ask(s.Sentinels[0])
	var err error
	begun := poll(2*time.Minute, func() bool {
		err = c.Failover(context.Background(), s.MasterName).Err()
		return err == nil
	})
	if !begun {
		s.t.Fatalf("redistest: the Sentinel does not begin a failover: %v", err)
	}
}

// AllowFailover makes the Sentinels that run see a primary as down after 500 ms.
func (s *SentinelSet) AllowFailover() {
	s.t.Helper()
	for _, sentinel := range s.Sentinels {
		if !sentinel.answering() {
			continue
		}
		if err := s.ask(sentinel).Set(context.Background(), s.MasterName, "down-after-milliseconds", "500").Err(); err != nil {
			s.t.Fatalf("redistest: the Sentinel on port %d: %v", sentinel.port, err)
		}
	}
}

// WaitFailover allows one, and waits until all Sentinels that run name another master than the first
// Primary, and that one takes the role. It fails the test after within.
func (s *SentinelSet) WaitFailover(within time.Duration) {
	s.t.Helper()
	s.AllowFailover()
	clients := map[*Server]*redis.SentinelClient{}
	for _, sentinel := range s.Sentinels {
		clients[sentinel] = s.ask(sentinel)
	}
	Eventually(s.t, within, "a failover", func() bool {
		asked := 0
		for sentinel, c := range clients {
			if !sentinel.answering() {
				continue
			}
			asked++
			if s.masterOf(c) != s.Replica.Addr() {
				return false
			}
		}
		return asked > 0 && s.Replica.answering() && s.leads(s.Replica)
	})
}

// masterOf returns the address of the server that the Sentinel of c names, or "".
func (s *SentinelSet) masterOf(c *redis.SentinelClient) string {
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	return strings.Join(c.GetMasterAddrByName(ctx, s.MasterName).Val(), ":")
}

func (s *SentinelSet) leads(server *Server) bool {
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	return strings.Contains(server.Admin().Info(ctx, "replication").Val(), "role:master")
}
