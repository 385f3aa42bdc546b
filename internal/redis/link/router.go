package link

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/holdfast-go/holdfast/internal/bound"
	"github.com/holdfast-go/holdfast/internal/redis/clients"
	"github.com/holdfast-go/holdfast/internal/redis/wire"
	"github.com/holdfast-go/holdfast/store/group"
)

// Processor sends commands of one priority. Its methods are those of [Sender].
type Processor interface {
	Process(ctx context.Context, cmd redis.Cmder) error
	ProcessAll(ctx context.Context, cmds []redis.Cmder) error
}

// Router sends each command to the primary that has its key. The user's client tells which that is.
// A Router is safe for concurrent use.
type Router struct {
	// These have the meanings that they have in a [Link].
	Ordinary, Joining, Urgent, Renewals Processor

	ctx    context.Context
	client clients.Client
	group  *group.Group
	only   *Link // of a client that has one primary

	newGuard func(wire.Link) wire.Guard // nil: the Links have none

	// The retry settings of a Cluster or Ring client.
	retries                int
	minBackoff, maxBackoff time.Duration

	loaded atomic.Bool // the client knows the layout, and so names a primary without network I/O
	links  sync.Map    // *Link by *redis.Client; written under mu
	needed atomic.Bool // see Keep

	mu       sync.Mutex
	visitors map[string]*Link // by address; see Router.linkAt
	closed   bool
}

// NewRouter returns a Router for client. Its goroutines are counted in g, and those that no caller waits for end
// with ctx. newGuard, unless nil, makes the Guard of each Link.
func NewRouter(ctx context.Context, client clients.Client, g *group.Group, newGuard func(wire.Link) wire.Guard) *Router {
	r := &Router{ctx: ctx, client: client, group: g, newGuard: newGuard}
	if client.Pooled() {
		pool := shared{client: client, group: g}
		switch client.Inner.(type) {
		case *redis.Client, *redis.ClusterClient, *redis.Ring:
			pool.router = r
		}
		r.Ordinary, r.Joining, r.Urgent, r.Renewals = pool, pool, pool, pool
		return r
	}
	switch c := client.UniversalClient.(type) {
	case *redis.Client:
		l := r.linkOf(c)
		r.only, r.Ordinary, r.Joining, r.Urgent, r.Renewals = l, &l.Ordinary, &l.Joining, &l.Urgent, &l.Renewals
		return r
	case *redis.ClusterClient:
		o := c.Options()
		r.retries, r.minBackoff, r.maxBackoff = o.MaxRedirects, o.MinRetryBackoff, o.MaxRetryBackoff
	case *redis.Ring:
		o := c.Options()
		r.retries, r.minBackoff, r.maxBackoff = o.MaxRetries, o.MinRetryBackoff, o.MaxRetryBackoff
		r.loaded.Store(true)
	}
	r.Ordinary = &route{router: r, sender: func(l *Link) *Sender { return &l.Ordinary }}
	r.Joining = &route{router: r, sender: func(l *Link) *Sender { return &l.Joining }}
	r.Urgent = &route{router: r, sender: func(l *Link) *Sender { return &l.Urgent }}
	r.Renewals = &route{router: r, sender: func(l *Link) *Sender { return &l.Renewals }}
	return r
}

// Keep says whether the last connection to each primary is to stay, however long it is idle. A lock that
// is held must not depend on a new one, which a full server or a changed password may refuse.
func (r *Router) Keep(needed bool) { r.needed.Store(needed) }

// Close is [Link.Close] for all primaries.
func (r *Router) Close() {
	r.mu.Lock()
	r.closed = true
	visitors := r.visitors
	r.visitors = nil
	r.mu.Unlock()
	for _, l := range r.links.Range {
		l.(*Link).Close()
	}
	for _, l := range visitors {
		l.Close()
		_ = l.client.Close() // made by linkAt
	}
}

// outerHooks returns the hooks of a Cluster or Ring client. Those of a server's client run in its Link.
func (r *Router) outerHooks() []redis.Hook {
	if r.only != nil {
		return nil
	}
	return r.client.Hooks.List()
}

// LinkFor returns the Link to the primary of key.
func (r *Router) LinkFor(ctx context.Context, key string) (*Link, error) {
	if r.only != nil {
		return r.only, nil
	}
	var server *redis.Client
	var err error
	if r.loaded.Load() {
		server, err = r.client.Server(ctx, key)
	} else {
		server, err = r.load(ctx, key)
	}
	if err != nil {
		return nil, err
	}
	if l, ok := r.links.Load(server); ok {
		return l.(*Link).current(), nil
	}
	return r.linkOf(server), nil
}

// load asks for the server of key on another goroutine: the client may have to fetch the layout, and ignore ctx.
func (r *Router) load(ctx context.Context, key string) (*redis.Client, error) {
	r.group.Add()
	return bound.Call(ctx, func() (*redis.Client, error) {
		defer r.group.Done()
		server, err := r.client.Server(ctx, key)
		if err == nil {
			r.loaded.Store(true)
		}
		return server, err
	})
}

// linkOf returns the Link of a server's client. When it adds one, it drops those of servers that have gone.
func (r *Router) linkOf(server *redis.Client) *Link {
	r.mu.Lock()
	defer r.mu.Unlock()
	if l, ok := r.links.Load(server); ok {
		return l.(*Link)
	}
	for client, l := range r.links.Range {
		if l := l.(*Link); l.ClientClosed() {
			r.links.Delete(client)
			r.group.Start(l.Close) // ends at once, unless TLS waits to say goodbye
		}
	}
	l := r.newLink(server)
	l.needed = &r.needed
	if r.client.Kind == clients.Cluster {
		l.hasMoved = func(key string) bool {
			now, err := r.LinkFor(r.ctx, key)
			return err == nil && now != l
		}
	}
	r.links.Store(server, l)
	return l
}

// newLink returns a Link that is closed if the Router is; mu is held.
func (r *Router) newLink(server *redis.Client) *Link {
	l := New(server, r.group)
	l.ctx, l.pooled = r.ctx, r.client.Pooled()
	if r.client.Kind == clients.Cluster {
		l.onStall = func(key string) {
			r.group.Start(func() { r.relocate(r.ctx, key) }) // ends within a second
		}
	}
	if r.newGuard != nil {
		l.guard = r.newGuard(l)
	}
	if r.closed {
		l.Close()
	}
	return l
}
