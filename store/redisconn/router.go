package redisconn

import (
	"context"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/holdfast-go/holdfast/internal/bound"
	"github.com/holdfast-go/holdfast/internal/redis/wire"
	"github.com/holdfast-go/holdfast/store/group"
)

// introduceLimit keeps a client whose own connections hang from delaying a failover for long.
const introduceLimit = time.Second

// router is the [wire.Client] of a [Connector]. It has a node for the primary, or for each member of a Cluster.
type router struct {
	ctx       context.Context // ends what no caller waits for
	client    Client
	connector Connector
	group     *group.Group
	newGuard  func(wire.Link) wire.Guard
	only      *node   // nil in a Cluster
	layout    *layout // nil unless in a Cluster

	closing group.Group // the connections that are being closed
	needed  atomic.Bool // see Keep
	closed  atomic.Bool

	mu    sync.Mutex
	nodes map[string]*node // by address
}

func newRouter(ctx context.Context, client Client, connector Connector, g *group.Group, newGuard func(wire.Link) wire.Guard) *router {
	r := &router{ctx: ctx, client: client, connector: connector, group: g, newGuard: newGuard, nodes: make(map[string]*node)}
	if cluster, ok := client.(Cluster); ok {
		r.layout = &layout{router: r, cluster: cluster}
	} else {
		r.only = r.nodeAt("")
	}
	return r
}

// nodeAt returns the node of an address, which may be new.
func (r *router) nodeAt(addr string) *node {
	r.mu.Lock()
	defer r.mu.Unlock()
	n := r.nodes[addr]
	if n == nil {
		n = newNode(r, addr)
		r.nodes[addr] = n
	}
	return n
}

// forgetExcept drops the nodes of all other addresses.
func (r *router) forgetExcept(addrs []string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for addr, n := range r.nodes {
		if !slices.Contains(addrs, addr) {
			delete(r.nodes, addr)
			n.forgotten.Store(true)
			n.Disconnect()
		}
	}
}

func (r *router) allNodes() []*node {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Collect(maps.Values(r.nodes))
}

// nodeFor returns the primary of key.
func (r *router) nodeFor(ctx context.Context, key string) (*node, error) {
	if r.only != nil {
		return r.only, nil
	}
	return r.layout.nodeFor(ctx, key)
}

func (r *router) Traits() wire.Traits {
	_, subscribes := r.client.(Subscriber)
	kind := wire.Cluster
	if r.only != nil {
		kind = wire.Single
	}
	return wire.Traits{Kind: kind, Inner: kind, MayHaveSentinels: r.only != nil, SharesWrites: true, NoPubSub: !subscribes}
}

func (r *router) Sender(lane wire.Lane) wire.Sender { return &route{r, lane} }

func (r *router) ServerOf(ctx context.Context, key string) (wire.Server, error) {
	n, err := r.nodeFor(ctx, key)
	if err != nil {
		return nil, err
	}
	return n, nil
}

func (r *router) Subscriber(ctx context.Context, channel string) (wire.Subscriber, error) {
	n, err := r.nodeFor(ctx, channel)
	if err != nil {
		return nil, err
	}
	return &n.subscriber, nil
}

func (r *router) LinkFor(ctx context.Context, key string) (wire.Link, error) {
	n, err := r.nodeFor(ctx, key)
	if err != nil {
		return nil, err
	}
	return n, nil
}

func (r *router) Primaries(ctx context.Context) ([]wire.Server, error) {
	if r.only != nil {
		return []wire.Server{r.only}, nil
	}
	err := r.layout.load(ctx)
	r.layout.introducePrimaries(ctx)
	return r.layout.primaries(), err
}

func (r *router) EachPrimary(ctx context.Context, fn func(wire.Server)) error {
	primaries, err := r.Primaries(ctx)
	var wg sync.WaitGroup
	for _, server := range primaries {
		wg.Go(func() { fn(server) }) // ends with fn
	}
	wg.Wait()
	return err
}

func (r *router) Reload() {
	if r.layout != nil {
		r.layout.startLoad()
	}
}

func (r *router) Keep(needed bool)        { r.needed.Store(needed) }
func (r *router) Explain(err error) error { return explain(err) }
func (r *router) LoggedIn() bool          { return slices.ContainsFunc(r.allNodes(), (*node).connected) }

func (r *router) Close(limit time.Duration) {
	r.closed.Store(true)
	for _, n := range r.allNodes() {
		n.Disconnect()
	}
	r.closing.Wait(limit)
}

// introduce sends a harmless command for key through the client itself, which follows redirects and so learns of the
// primary of key. A client that only the Locker uses would never hear of a new one.
func (r *router) introduce(ctx context.Context, key string) {
	ctx, cancel := context.WithTimeout(ctx, introduceLimit)
	defer cancel()
	_, _ = bound.Call(ctx, func() (Reply, error) { // the next dial shows whether it has helped
		return r.client.Do(ctx, commandOf(wire.New("pttl", key))), nil
	})
}
