package redisconn

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/holdfast-go/holdfast/internal/redis/wire"
	"github.com/holdfast-go/holdfast/internal/refusal"
	"github.com/holdfast-go/holdfast/store/group"
)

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

// maxRedirects bounds how often one command is sent again.
const maxRedirects = 5

// route is a [wire.Sender] that finds the primary of each command, follows redirects, and retries once where another
// connection may succeed at once.
type route struct {
	router *router
	lane   wire.Lane
}

// delivery is a command and its latest attempt.
type delivery struct {
	cmd     wire.Command
	to      *node // nil: the primary of its key
	asking  bool  // ASKING must come before it
	retried bool
	reply   wire.Reply
}

// Send is SendAll for one command, and allocates less if the first attempt succeeds.
func (rt *route) Send(ctx context.Context, cmd wire.Command) wire.Reply {
	n, err := rt.router.nodeFor(ctx, cmd.FirstKey())
	if err != nil {
		return wire.Reply{Err: refusal.Unsent(err)}
	}
	reply := n.send(ctx, rt.lane, cmd)
	if reply.Err == nil {
		return reply
	}
	d := &delivery{cmd: cmd, to: n, reply: reply}
	rt.retry(ctx, []*delivery{d})
	return d.reply
}

func (rt *route) SendAll(ctx context.Context, cmds []wire.Command) []wire.Reply {
	all := make([]*delivery, len(cmds))
	for i, cmd := range cmds {
		all[i] = &delivery{cmd: cmd}
	}
	rt.attempt(ctx, all)
	rt.retry(ctx, slices.Clone(all))
	replies := make([]wire.Reply, len(all))
	for i, d := range all {
		replies[i] = d.reply
	}
	return replies
}

func (rt *route) retry(ctx context.Context, attempted []*delivery) {
	for range maxRedirects {
		attempted = rt.router.retryable(ctx, attempted)
		if len(attempted) == 0 {
			return
		}
		rt.attempt(ctx, attempted)
	}
}

// attempt sends each command once, in one round trip to each server. Servers do not wait for each other.
func (rt *route) attempt(ctx context.Context, all []*delivery) {
	byNode := make(map[*node][]*delivery)
	var unroutable error // to fetch the layout again for each command would take long
	for _, d := range all {
		if d.to == nil && unroutable == nil {
			d.to, unroutable = rt.router.nodeFor(ctx, d.cmd.FirstKey())
		}
		if d.to == nil {
			d.setReply(wire.Reply{Err: refusal.Unsent(unroutable)})
			continue
		}
		byNode[d.to] = append(byNode[d.to], d)
	}
	var wg sync.WaitGroup
	for n, part := range byNode {
		wg.Go(func() { // ends with ctx at the latest
			deliver(part, func(cmds []wire.Command) []wire.Reply { return n.sendAll(ctx, rt.lane, cmds) })
		})
	}
	wg.Wait()
}

// deliver sends commands for one server through send.
func deliver(all []*delivery, send func([]wire.Command) []wire.Reply) {
	var cmds []wire.Command
	for _, d := range all {
		if d.asking {
			cmds = append(cmds, wire.New("asking"))
		}
		cmds = append(cmds, d.cmd)
	}
	replies := send(cmds)
	for _, d := range all {
		if d.asking {
			replies = replies[1:]
		}
		d.setReply(replies[0])
		replies = replies[1:]
	}
}

// setReply stores the reply to another attempt.
func (d *delivery) setReply(reply wire.Reply) {
	reply.Resent = d.reply.Resent || (d.reply.Err != nil && refusal.MayHaveRun(d.reply.Err))
	d.reply = reply
}

// retryable returns the deliveries that are worth another attempt, and sets where that goes. It reuses the slice.
func (r *router) retryable(ctx context.Context, attempted []*delivery) []*delivery {
	reload := sync.OnceFunc(func() { _ = r.layout.load(ctx) }) // else the retry fails as before
	return slices.DeleteFunc(attempted, func(d *delivery) bool {
		err := d.reply.Err
		if err == nil || d.to == nil {
			return true
		}
		if r.layout != nil && r.layout.redirect(ctx, d) {
			return false
		}
		if isBroken(err) || isDialError(err) || refusal.Has(err, "CLUSTERDOWN") {
			r.Reload()
		}
		demoted := errors.Is(err, wire.ErrReplica) || refusal.Has(err, "READONLY")
		promising := demoted || errors.Is(err, errDiscarded) || (isBroken(err) && !d.cmd.Once)
		if !promising || d.retried || ctx.Err() != nil {
			return true
		}
		if demoted && r.layout != nil {
			reload()
		}
		d.to, d.asking, d.retried = nil, false, true
		return false
	})
}
