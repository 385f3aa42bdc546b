package goredis

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/holdfast-go/holdfast/internal/bound"
	"github.com/holdfast-go/holdfast/internal/refusal"
)

// This file finds the servers of a Cluster or Ring. go-redis names them by key only, or after a reload that may hang.

const (
	// sampleKeys is how many keys are located to find a member by its address.
	sampleKeys = 1024

	// slotlessTimeout is how long a primary without slots may take to show that it is alive.
	slotlessTimeout = 500 * time.Millisecond
)

// clientFor returns the client of the server that has key.
func (a *adapter) clientFor(ctx context.Context, key string) (*redis.Client, error) {
	switch c := a.inner.(type) {
	case *redis.ClusterClient:
		return c.MasterForKey(ctx, key)
	case *redis.Ring:
		return c.GetShardClientForKey(key)
	}
	return nil, errors.New("the servers of this client are not known")
}

// locate asks on another goroutine at first: the client may have to fetch the layout, and ignore ctx.
func (a *adapter) locate(ctx context.Context, key string) (addr string, err error) {
	var client *redis.Client
	if a.loaded.Load() {
		client, err = a.clientFor(ctx, key)
	} else {
		client, err = bound.Call(ctx, func() (*redis.Client, error) { return a.clientFor(ctx, key) })
	}
	if err != nil {
		return "", err
	}
	return a.remember(client), nil
}

// remember notes the client of a server, and returns the address by which the other servers know that.
func (a *adapter) remember(client *redis.Client) (addr string) {
	o := client.Options()
	addr = cmp.Or(o.NodeAddress, o.Addr)
	if h, ok := a.hosts.Load(addr); !ok || h.(*host).client != client {
		a.hosts.Store(addr, newHost(client))
		a.loaded.Store(true)
	}
	return addr
}

// sample returns the addresses of most primaries.
func (a *adapter) sample(ctx context.Context) (addrs []string) {
	for n := range sampleKeys {
		if client, err := a.clientFor(ctx, strconv.Itoa(n)); err == nil && !slices.Contains(addrs, a.remember(client)) {
			addrs = append(addrs, a.remember(client))
		}
	}
	return addrs
}

// members returns the addresses in the client's options, most primaries, and a replica.
func (a *adapter) members(ctx context.Context) []string {
	if !a.loaded.Load() {
		return nil
	}
	cluster := a.inner.(*redis.ClusterClient)
	addrs := append(a.sample(ctx), cluster.Options().Addrs...)
	if replica, err := cluster.SlaveForKey(ctx, "0"); err == nil {
		addrs = append(addrs, a.remember(replica))
	}
	return addrs
}

// findHost returns the server at addr, or nil. The client must have the layout.
//
// A member that is importing its first slot, or was promoted a moment ago, gets a provisional host: the options of a client
// that is made as the Cluster would make it, and the hooks of another member.
func (a *adapter) findHost(addr string) *host {
	known := a.sample(context.Background())
	if h, ok := a.hosts.Load(addr); ok && (slices.Contains(known, addr) || !h.(*host).closed()) {
		return h.(*host)
	}
	cluster, ok := a.inner.(*redis.ClusterClient)
	if !ok || len(known) == 0 {
		return nil
	}
	other, _ := a.hosts.Load(known[0])
	like, ok := other.(*host)
	if !ok { // it has just left the Cluster
		return nil
	}
	o := inherit(like.options)
	o.Addr, o.NodeAddress, o.Dialer, o.TLSConfig = addr, addr, cluster.Options().Dialer, cluster.Options().TLSConfig
	client := cluster.Options().NewClient(o)
	defer client.Close()
	provisional := &host{options: client.Options(), hooks: like.hooks, closed: like.closed}
	a.hosts.Store(addr, provisional)
	return provisional
}

type visit = func(context.Context, *redis.Client) error

// primaryLister returns the method by which a Cluster or Ring client visits its primaries, or nil. Wrappers may have it
// too. A Cluster client has both methods, and its ForEachShard includes replicas.
func primaryLister(client redis.UniversalClient) func(context.Context, visit) error {
	switch c := client.(type) {
	case interface {
		ForEachMaster(context.Context, visit) error
	}:
		return c.ForEachMaster
	case interface {
		ForEachShard(context.Context, visit) error
	}:
		return c.ForEachShard
	}
	return nil
}

// primaries returns the addresses of all servers that may hold keys.
func (a *adapter) primaries(ctx context.Context) (addrs []string, err error) {
	var mu sync.Mutex
	// It runs on goroutines of the client, where nobody else catches the panic of a hook.
	add := func(_ context.Context, server *redis.Client) error {
		return refusal.Contain(func() error {
			if !a.retired(ctx, server) {
				mu.Lock()
				defer mu.Unlock()
				addrs = append(addrs, a.remember(server))
			}
			return nil
		})
	}
	err = primaryLister(a.inner)(ctx, add)
	return addrs, err
}

// retired reports whether server is a primary of a Cluster that has no slots and does not reply. Redis 7.0 lists a
// dead primary like that after it was replaced, until CLUSTER FORGET. One that replies may be importing its first keys.
func (a *adapter) retired(ctx context.Context, server *redis.Client) bool {
	if !a.slotless(ctx, server) {
		return false
	}
	limited, cancel := context.WithTimeout(ctx, slotlessTimeout)
	defer cancel()
	_, err := bound.Run(limited, func(ctx context.Context) (string, error) { return server.Ping(ctx).Result() })
	return err != nil && !refusal.IsReply(err)
}

// slotless reports whether a Cluster client routes no key to server. It uses the layout that the client has loaded.
func (a *adapter) slotless(ctx context.Context, server *redis.Client) bool {
	cluster, ok := a.inner.(interface {
		MasterForKey(context.Context, string) (*redis.Client, error)
	})
	if !ok {
		return false
	}
	for n := range 1 << 16 { // the keys of two bytes have all checksums, and so all slots
		owner, err := cluster.MasterForKey(ctx, string([]byte{byte(n >> 8), byte(n)}))
		if err != nil || owner.Options().Addr == server.Options().Addr { // a failed owner is not named, and may be server
			return false
		}
	}
	return true
}
