//go:build unix

package drill

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/internal/lab/harness"
	"github.com/holdfast-go/holdfast/internal/redistest"
	"github.com/holdfast-go/holdfast/redlock"
)

// Kind is how servers belong together.
type Kind string

// The kinds of servers.
const (
	single   Kind = "single"   // one Redis
	sentinel Kind = "sentinel" // a primary and a replica, with a failover by three Sentinels
	cluster  Kind = "cluster"  // three primaries, of which the first has the locks and a replica
	majority Kind = "majority" // five that know nothing of each other

	Etcd      Kind = "etcd"      // a cluster
	ZooKeeper Kind = "zookeeper" // an ensemble
)

// size returns how many servers have a vote.
func (k Kind) size() int {
	switch k {
	case majority:
		return 5
	case Etcd, ZooKeeper:
		return 3
	}
	return 1
}

func (k Kind) majority() int { return k.size()/2 + 1 }
func (k Kind) minority() int { return k.size() - k.majority() }

// servers are those of one or of many batches. What has no capital letter is there only in the
// process that has started them.
type servers struct {
	Data      []string // addresses of those with the keys; the primary first
	Sentinels []string
	Master    string // as the Sentinels call it

	data    []*redistest.Server
	members []Member
	set     *redistest.SentinelSet
	border  *border            // nil: the primary cannot be isolated
	clocks  []*redistest.Clock // of the primary, or of all; none if they need not be set
}

// startServers starts them, until the end of t, and waits until they can grant locks. The fault says
// whether each has a clock of its own, and how that goes.
func startServers(t testing.TB, k Kind, ttl time.Duration, f fault) *servers {
	if f.isolates {
		return startIsolatable(t, k)
	}
	s := &servers{}
	if x := k.foundation(); x != nil {
		for _, m := range x.Start(t, k.size()) {
			s.members, s.Data = append(s.members, m), append(s.Data, m.Addr())
		}
		return s
	}
	options := func() []redistest.Option {
		if !f.clocks {
			return nil
		}
		c, err := redistest.NewClock(t)
		harness.Must(t, err)
		harness.Must(t, c.Rate(cmp.Or(f.rate, 1)))
		s.clocks = append(s.clocks, c)
		return []redistest.Option{redistest.WithClock(c)}
	}
	if k == sentinel {
		s.set = redistest.StartSentinel(t, options()...)
		s.data = []*redistest.Server{s.set.Primary, s.set.Replica}
		s.Sentinels, s.Master = s.set.SentinelAddrs(), s.set.MasterName
	}
	for len(s.data) < k.size() {
		s.data = append(s.data, redistest.Start(t, options()...))
	}
	for _, server := range s.data {
		s.Data = append(s.Data, server.Addr())
	}
	switch {
	case k == majority:
		s.mature(t, ttl)
	case k == sentinel && f.failover:
		s.set.AllowFailover()
	}
	return s
}

// mature waits until all have a vote for leases of ttl, with tokens and without.
func (s *servers) mature(t testing.TB, ttl time.Duration) {
	for _, server := range s.data {
		l, err := redlock.New([]redis.UniversalClient{server.Admin()}, holdfast.WithTTL(ttl), redlock.WithNodeTimeout(ttl/4),
			holdfast.WithLogger(slog.New(slog.DiscardHandler))) // it would say that there is no lock yet
		harness.Must(t, err)
		defer l.Close()
		for _, options := range [][]holdfast.Option{nil, {holdfast.WithFencing()}} {
			k, err := l.Acquire(t.Context(), "mature", append(options, holdfast.WithWait(2*ttl+20*time.Second))...)
			harness.Must(t, err)
			_ = k.Release() // if the machine is too busy for that, the lock ends by itself
		}
	}
}

// all returns the addresses that clients connect to.
func (s *servers) all() []string { return append(slices.Clone(s.Data), s.Sentinels...) }

// addrs returns those that clients are made with.
func (s *servers) addrs() []string {
	if len(s.Sentinels) > 0 {
		return s.Sentinels
	}
	return s.Data
}

// leftFor is how long keys may stay after the end of a trial: the details of waiters have a TTL of 5 s.
const leftFor = 7 * time.Second

// left waits until there are no keys of a batch, but for counters and records of jobs, which it deletes. It
// returns those that stay.
func (s *servers) left(k Kind, batch string) (keys []string, err error) {
	if x := k.foundation(); x != nil {
		await(leftFor, func() bool {
			keys, err = x.Left(s.Data, batch)
			return len(keys) == 0 && err == nil // those that were killed may still be electing a leader
		})
		return keys, err
	}
	var clients []*redis.Client
	for i, addr := range s.Data {
		if s.data != nil && !s.data[i].Alive() {
			continue
		}
		c := redis.NewClient(&redis.Options{Addr: addr})
		defer func() { _ = c.Close() }() // it was only asked
		clients = append(clients, c)
	}
	await(leftFor, func() bool {
		keys = nil
		for _, c := range clients {
			if err == nil {
				keys, err = appendKeys(keys, c, batch)
			}
		}
		return len(keys) == 0 || err != nil
	})
	return keys, err
}

// staysByDesign reports whether a key outlives its lock: a counter of tokens, or the record of a job's failure.
func staysByDesign(key string) bool {
	return strings.HasSuffix(key, ":fence") || strings.Contains(key, ":tick:failed:")
}

func appendKeys(keys []string, c *redis.Client, batch string) ([]string, error) {
	ctx := context.Background()
	found, err := c.Keys(ctx, "*"+batch+"*").Result()
	if err != nil {
		return keys, fmt.Errorf("looking for keys that are left: %w", err)
	}
	for _, key := range found {
		if !staysByDesign(key) {
			keys = append(keys, key)
		} else if err := c.Unlink(ctx, key).Err(); err != nil && !isFromReplica(err) {
			return keys, fmt.Errorf("deleting counters and records: %w", err)
		}
	}
	return keys, nil
}

// isFromReplica reports whether a server has refused a write because it is a replica.
func isFromReplica(err error) bool {
	return strings.HasPrefix(err.Error(), "READONLY") || strings.HasPrefix(err.Error(), "MOVED")
}
