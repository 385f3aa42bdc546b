package goredis

import (
	"cmp"
	"context"
	"net"
	"slices"
	"strings"

	"github.com/redis/go-redis/v9"
)

// This file finds the member of a Cluster that a redirect or the layout names. The address that a member announces need
// not be the one that the client dials: go-redis corrects it, and the option NewClient may translate it.

// resolve returns the name of the member that is announced as addr.
func (a *adapter) resolve(addr string) string {
	h := a.hostAt(addr)
	if h == nil || h.closed() {
		h = a.findHost(addr)
	}
	if h == nil {
		return addr
	}
	return h.name
}

// findHost returns the server at addr, or nil. The client must have the layout.
//
// A member that is importing its first slot, or was promoted a moment ago, gets a provisional host until the client knows it.
func (a *adapter) findHost(addr string) *host {
	known := a.sample(context.Background())
	before := a.hostAt(addr)
	h := before
	if h == nil || (h.closed() && !slices.Contains(known, h)) {
		cluster, ok := a.inner.(*redis.ClusterClient)
		if !ok || len(known) == 0 || strings.Contains(addr, serialMark) {
			return nil
		}
		dialed := dialAddr(addr, cluster.Options().Addrs, known)
		h = provisionalHost(cluster.Options(), addr, dialed, known[0])
	}
	if h.client == nil && !h.behindGateway {
		h = cmp.Or(hostDialing(known, h.options.Addr), h)
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	if current := a.hostAt(addr); current != before {
		return current
	}
	a.hosts.Store(addr, h)
	return h
}

// hostDialing returns the host that dials addr, or nil if that is not clear. If several do, as through a gateway, only one
// that was not announced under another address counts: go-redis has made it for a seed or a redirect.
func hostDialing(hosts []*host, addr string) *host {
	found := slices.DeleteFunc(slices.Clone(hosts), func(h *host) bool { return h.options.Addr != addr })
	if len(found) > 1 {
		found = slices.DeleteFunc(found, func(h *host) bool { return h.options.NodeAddress != addr })
	}
	if len(found) != 1 {
		return nil
	}
	return found[0]
}

// provisionalHost returns a host with the options of a client that is made as the Cluster would make it, and with the
// hooks of a known member.
func provisionalHost(cluster *redis.ClusterOptions, announced, dialed string, like *host) *host {
	optionsFor := func(nodeAddress, addr string) *redis.Options {
		o := inherit(like.options)
		o.Addr, o.NodeAddress, o.Dialer, o.TLSConfig = addr, nodeAddress, cluster.Dialer, cluster.TLSConfig
		o.PoolSize, o.OTelRecorder = cluster.PoolSize, cluster.OTelRecorder
		client := cluster.NewClient(o)
		defer client.Close()
		return client.Options()
	}
	o := optionsFor(announced, dialed)
	h := &host{name: announced, options: o, hooks: like.hooks, metrics: newMetrics(o), closed: like.closed}
	if seeds := cluster.Addrs; o.Addr != dialed && len(seeds) > 0 && !slices.Contains(seeds, dialed) {
		h.behindGateway = optionsFor("", seeds[0]).Addr == o.Addr
	}
	return h
}

// provisionalClient returns a client for one subscription to a provisional host. The caller closes it. The Cluster client may
// not learn of the server for minutes, because it asks the members that it knows one by one, even if all have vanished.
func (h *host) provisionalClient() *redis.Client {
	o := inherit(h.options)
	o.Dialer = func(ctx context.Context, _, _ string) (net.Conn, error) { return h.dial(ctx) }
	o.OTelRecorder = discardMetrics{} // Each client would add a pool name to the metrics.
	client := redis.NewClient(o)
	for _, hook := range h.hooks.list() {
		client.AddHook(withoutDial{hook})
	}
	return client
}

// dialAddr returns the address that the client would dial for an announced one. That may depend on which of the seeds, the
// addresses in its options, it has asked.
func dialAddr(announced string, seeds []string, known []*host) string {
	if len(seeds) == 0 || slices.Contains(seeds, announced) {
		return announced
	}
	for _, seed := range seeds {
		if addr := correctAddr(announced, seed); hostDialing(known, addr) != nil {
			return addr
		}
	}
	return correctAddr(announced, seeds[0])
}

// correctAddr replaces the parts of an announced address that cannot be dialed from here with those of seed, as go-redis does.
func correctAddr(announced, seed string) string {
	host, port, err := net.SplitHostPort(announced)
	seedHost, seedPort, seedErr := net.SplitHostPort(seed)
	if err != nil || seedErr != nil {
		return announced
	}
	if host == "" || (net.ParseIP(host).IsLoopback() && !isThisMachine(seedHost)) {
		host = seedHost
	}
	if port == "0" {
		port = seedPort
	}
	return net.JoinHostPort(host, port)
}

func isThisMachine(host string) bool {
	host = strings.ToLower(host)
	return host == "" || host == "localhost" || strings.HasSuffix(host, ".docker.internal") || net.ParseIP(host).IsLoopback()
}
