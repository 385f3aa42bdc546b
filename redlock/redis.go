package redlock

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/holdfast-go/holdfast/internal/redis/clients"
	"github.com/holdfast-go/holdfast/internal/redis/link"
	"github.com/holdfast-go/holdfast/internal/redis/script"
	"github.com/holdfast-go/holdfast/internal/refusal"
)

// redisTransport leads to a Redis server.
type redisTransport struct {
	subscriptions
	s       *quorumStore
	index   int
	client  single
	link    *link.Link // nil: commands go through the methods of client
	scripts *scripts
	digests sync.Map      // by script, where they cannot be computed here
	loading chan struct{} // a mutex that can be waited for with a context

	accepted   atomic.Bool // the server has accepted the client's credentials once
	identified atomic.Bool
	noInfo     atomic.Bool  // it refuses INFO
	runID      atomic.Value // a string
	votesAt    atomic.Int64 // a clock.Instant; 0: it is not known to be young
}

func newRedisTransport(c single, s *quorumStore, index int) *redisTransport {
	o := c.Options()
	t := &redisTransport{s: s, index: index, client: c, scripts: newScripts(s.maturity, s.durable, o.DB), loading: make(chan struct{}, 1)}
	limited := c.WithTimeout(s.timeout) // which does not see hooks that are added later
	short := func(limit time.Duration) bool { return limit > 0 && limit < s.timeout }
	switch bare, ok := c.(*redis.Client); {
	case !o.ContextTimeoutEnabled && (!ok || short(o.ReadTimeout) || short(o.WriteTimeout)):
		t.link = link.New(limited, &s.group)
	case ok:
		t.link = link.New(bare, &s.group)
	}
	t.init(s, link.SubscriberOf(limited), t.grade)
	return t
}

func (t *redisTransport) name() string { return t.client.Options().Addr }

func (t *redisTransport) close() {
	if t.link != nil {
		t.link.Close()
	}
}

// send loads the scripts that the server does not know, and then sends their requests again: they have not run.
// A SET NX that was refused is followed by its script, which tells who holds the lock.
func (t *redisTransport) send(ctx context.Context, batch []*request) {
	if err := t.identifyOnce(ctx); err != nil {
		fail(batch, err)
		return
	}
	unknown := t.run(ctx, batch)
	if refused := unknown[nil]; refused != nil {
		delete(unknown, nil)
		for sc, requests := range t.run(ctx, refused) {
			unknown[sc] = append(unknown[sc], requests...)
		}
	}
	for sc, requests := range unknown {
		if err := t.load(ctx, requests[0]); err != nil {
			fail(requests, err)
		} else {
			fail(t.run(ctx, requests)[sc], errForgotten)
		}
	}
}

// run makes one round trip, and returns the requests whose script the server does not know; under
// nil, those whose SET NX was refused.
func (t *redisTransport) run(ctx context.Context, batch []*request) (unknown map[*clients.Script][]*request) {
	cmds := make([]redis.Cmder, 0, len(batch)+1)
	var info *redis.StringCmd
	if batch[0].op == opRenew && !t.noInfo.Load() { // the address may have come to lead to another server
		info = redis.NewStringCmd(ctx, "info", "server")
		cmds = append(cmds, info)
	}
	for _, r := range batch {
		cmds = append(cmds, clients.OnceCmd{Cmd: t.command(ctx, r)})
	}
	t.process(ctx, cmds)
	for i, cmd := range cmds[len(cmds)-len(batch):] {
		r := batch[i]
		var sc *clients.Script
		switch {
		case r.bare && errors.Is(cmd.Err(), redis.Nil):
			r.bare = false
		case script.Unknown(cmd.Err()):
			sc = t.scripts.of(r)
		default:
			t.read(r, cmd.(clients.OnceCmd).Cmd)
			continue
		}
		if r.sent = false; unknown == nil {
			unknown = make(map[*clients.Script][]*request)
		}
		unknown[sc] = append(unknown[sc], r)
	}
	if info != nil && t.isSecond(info) {
		fail(batch, errTwin)
	}
	return unknown
}

// process sends commands once. Each has its reply or its error afterwards.
func (t *redisTransport) process(ctx context.Context, cmds []redis.Cmder) {
	_ = clients.Spread(refusal.Contain(func() error {
		if t.link == nil {
			return clients.Send(ctx, t.client, false, cmds...)
		}
		return t.link.Direct.ProcessAll(ctx, cmds)
	}), cmds...)
}

// load makes the script of r known to the server, one that grants only after vetting. That takes several round trips,
// so it goes on when ctx ends: a later request then finds the script.
func (t *redisTransport) load(ctx context.Context, r *request) error {
	select {
	case t.loading <- struct{}{}:
	case <-ctx.Done():
		return t.grade(ctx.Err())
	}
	if !r.op.grants() {
		defer func() { <-t.loading }()
		return t.grade(t.pin(ctx, func(conn *redis.Conn) error { return t.loadOn(ctx, conn, t.scripts.of(r)) }))
	}
	vetted, lock := make(chan error, 1), r.lockArgs
	t.s.setUp(func(ctx context.Context) error {
		return t.pin(ctx, func(conn *redis.Conn) error { return t.vet(ctx, conn, lock) })
	}, func(err error) {
		<-t.loading
		vetted <- err
	})
	select {
	case err := <-vetted:
		return t.grade(err)
	case <-ctx.Done():
		return t.grade(ctx.Err())
	}
}

// pin calls fn with one connection.
func (t *redisTransport) pin(ctx context.Context, fn func(*redis.Conn) error) error {
	return refusal.Contain(func() error {
		if t.link != nil {
			return t.link.Pin(ctx, fn)
		}
		conn := t.client.Conn()
		defer func() { _ = conn.Close() }() // back to the pool
		return fn(conn)
	})
}

func (t *redisTransport) loadOn(ctx context.Context, conn *redis.Conn, scripts ...*clients.Script) error {
	for _, sc := range scripts {
		cmd := clients.OnceCmd{Cmd: redis.NewCmd(ctx, "script", "load", sc.Text())}
		if err := conn.Process(ctx, cmd); err != nil {
			return err
		}
		t.digests.Store(sc, cmd.Val())
	}
	return nil
}

// grade takes in the outcome of a command. It marks an error that waiting cannot heal, and makes its text
// fit to be shown. Every error of the client passes here.
func (t *redisTransport) grade(err error) error {
	if err == nil {
		t.accepted.Store(true)
		return nil
	}
	if errors.Is(err, context.DeadlineExceeded) { // of the batch, not of any caller
		return noAnswer(t.s.nodes[t.index].timeout())
	}
	// A connection in the client's own pool was accepted, too.
	accepted := t.accepted.Load() || refusal.Has(err, "WRONGPASS") && t.client.PoolStats().IdleConns > 0
	return clients.Explain(refusal.Client{Accepted: accepted}.Grade(err), t.client.Options().Password)
}
