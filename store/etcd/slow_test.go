package etcd

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/internal/faultproxy"
	"github.com/holdfast-go/holdfast/internal/redistest"
)

// A member passes renewals on to the leader one after the other, for each stream that a client has. Many
// locks are renewed all the same where the leader is far away.
func TestManyFarFromTheLeader(t *testing.T) {
	redistest.Long(t)
	t.Parallel()
	const locks, ttl = 200, 12 * time.Second
	var proxies []*faultproxy.Stream
	x := startBehind(t, 3, func(peer string) string {
		p := faultproxy.NewStream(t, peer)
		proxies = append(proxies, p)
		return p.Addr()
	})
	c := x.client()
	first := x.leader(c)
	for _, m := range x.members {
		if m != first {
			c.SetEndpoints(m.host)
		}
	}
	l := x.locker(c, holdfast.WithTTL(ttl))
	all := make([]*holdfast.Lock, locks)
	var wg sync.WaitGroup
	for i := range all {
		wg.Go(func() { // ends with its lock
			k, err := l.Acquire(t.Context(), fmt.Sprint("far", i), holdfast.WithWait(patience))
			if !assert.NoError(t, err) {
				return
			}
			all[i] = k
			context.AfterFunc(t.Context(), func() { _ = k.Release() })
		})
	}
	wg.Wait()
	for _, p := range proxies {
		p.Jitter(100 * time.Millisecond)
	}
	end := time.Now().Add(2 * ttl)
	redistest.Eventually(t, patience, "all are renewed", func() bool {
		for _, k := range all {
			require.NoError(t, k.Err(), k.Key())
			if !k.ValidUntil().After(end) {
				return false
			}
		}
		return true
	})
}

// A network that becomes slow from one moment to the next costs no lock, if answers still come in
// a fraction of the lease.
func TestSuddenlySlow(t *testing.T) {
	redistest.Long(t)
	t.Parallel()
	const lockers, each, ttl = 8, 3, 12 * time.Second
	const addresses = 3 // of one member, for another connection
	x := start(t, 1)
	var proxies []*faultproxy.Stream
	var locks []*holdfast.Lock
	for i := range lockers {
		c := x.client(func(cfg *clientv3.Config) {
			for range addresses {
				p := faultproxy.NewStream(t, x.members[0].host)
				proxies, cfg.Endpoints = append(proxies, p), append(cfg.Endpoints, p.Addr())
			}
		})
		c.SetEndpoints(c.Endpoints()[:addresses]...) // those of the proxies
		l := x.locker(c, holdfast.WithTTL(ttl))
		for j := range each {
			locks = append(locks, take(t, l, fmt.Sprint(i, "-", j)))
			time.Sleep(20 * time.Millisecond)
		}
	}
	for _, p := range proxies {
		p.Jitter(ttl / 6)
	}
	end := time.Now().Add(2 * ttl)
	redistest.Eventually(t, patience, "all are renewed for a lease more", func() bool {
		renewed := 0
		for _, k := range locks {
			require.NoError(t, k.Err(), k.Key())
			if k.ValidUntil().After(end) {
				renewed++
			}
		}
		return renewed == len(locks)
	})
}
