package link

import (
	"context"
	"errors"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/redis/go-redis/v9"

	"github.com/holdfast-go/holdfast/internal/bound"
	"github.com/holdfast-go/holdfast/internal/redis/clients"
	"github.com/holdfast-go/holdfast/internal/refusal"
	"github.com/holdfast-go/holdfast/internal/schedule"
)

// route is a [Processor] for a Cluster or Ring client. It does what that client would: it runs the
// client's hooks, picks the server by the key that they leave, follows redirects and retries.
type route struct {
	router *Router
	sender func(*Link) *Sender
	hooked atomic.Pointer[hookedRoute]
}

// hookedRoute is a route inside the hooks that the client had when it was made.
type hookedRoute struct {
	hooks int
	one   redis.ProcessHook
	many  redis.ProcessPipelineHook
}

func (rt *route) Process(ctx context.Context, cmd redis.Cmder) error {
	err := rt.enter().one(ctx, cmd)
	cmd.SetErr(err)
	return err
}

func (rt *route) ProcessAll(ctx context.Context, cmds []redis.Cmder) error {
	if len(cmds) == 1 {
		return rt.Process(ctx, cmds[0])
	}
	return clients.Spread(rt.enter().many(ctx, cmds), cmds...)
}

func (rt *route) enter() *hookedRoute {
	hooks := rt.router.outerHooks()
	h := rt.hooked.Load()
	if h == nil || h.hooks != len(hooks) {
		h = &hookedRoute{len(hooks), chain(hooks, redis.Hook.ProcessHook, rt.sendOne), chain(hooks, redis.Hook.ProcessPipelineHook, rt.sendMany)}
		rt.hooked.Store(h)
	}
	return h
}

// delivery is a command that has yet to succeed.
type delivery struct {
	cmd redis.Cmder
	to  target // no link: the primary of its key
}

// sendOne is sendMany for one command. It allocates nothing if the first attempt succeeds.
func (rt *route) sendOne(ctx context.Context, cmd redis.Cmder) error {
	l, err := rt.router.LinkFor(ctx, FirstKey(cmd))
	if err == nil {
		err = rt.sender(l).Process(ctx, cmd)
	}
	if err == nil {
		return nil
	}
	cmd.SetErr(err)
	rt.retry(ctx, []delivery{{cmd, target{link: l}}})
	return cmd.Err()
}

func (rt *route) sendMany(ctx context.Context, cmds []redis.Cmder) error {
	all := make([]delivery, len(cmds))
	for i, cmd := range cmds {
		all[i].cmd = cmd
	}
	rt.attempt(ctx, all)
	rt.retry(ctx, all)
	return clients.Spread(nil, cmds...)
}

// retry sends again those of the attempted commands that were redirected or may be repeated.
func (rt *route) retry(ctx context.Context, attempted []delivery) {
	r := rt.router
	for n := 0; ; n++ {
		var again []delivery
		var pause, reload bool
		for _, d := range attempted {
			err := d.cmd.Err()
			if err == nil || errors.Is(err, redis.Nil) {
				continue
			}
			reload = reload || refusal.Has(err, "CLUSTERDOWN") || (breaksConn(err) && ctx.Err() == nil)
			if to, ok := r.redirect(d.to.link, err); ok {
				again = append(again, delivery{d.cmd, to})
			} else if d.mayRetry() {
				again, pause = append(again, delivery{cmd: d.cmd}), true
			}
		}
		if reload {
			r.client.Reload()
		}
		if len(again) == 0 || n >= r.retries || ctx.Err() != nil {
			return
		}
		if pause && !bound.Sleep(ctx, schedule.Backoff(n+2, r.minBackoff, r.maxBackoff)) {
			return
		}
		rt.attempt(ctx, again)
		attempted = again
	}
}

// mayRetry reports whether a command that has failed may be sent to the primary of its key again.
func (d delivery) mayRetry() bool {
	err := d.cmd.Err()
	return repeatable(err) && (d.to.link == nil || isConnectError(err) || !d.cmd.NoRetry())
}

// attempt sends each command once, in one round trip to each server, and sets its target. Servers do
// not wait for each other.
func (rt *route) attempt(ctx context.Context, all []delivery) {
	batches := make(map[*Link][]redis.Cmder)
	var unroutable error // the layout cannot be fetched; to try again for each command would take long
	for i := range all {
		d := &all[i]
		err := unroutable
		if d.to.link == nil && err == nil {
			d.to.link, err = rt.router.LinkFor(ctx, FirstKey(d.cmd))
		}
		if d.to.link == nil {
			if !rt.router.loaded.Load() {
				unroutable = err
			}
			d.cmd.SetErr(err)
			continue
		}
		d.cmd.SetErr(nil)
		if d.to.asking {
			batches[d.to.link] = append(batches[d.to.link], redis.NewCmd(ctx, "asking"))
		}
		batches[d.to.link] = append(batches[d.to.link], d.cmd)
	}
	var wg sync.WaitGroup
	for l, cmds := range batches {
		send := func() {
			_ = clients.Spread(refusal.Contain(func() error { return rt.sender(l).ProcessAll(ctx, cmds) }), cmds...)
		}
		if len(batches) == 1 {
			send()
		} else {
			wg.Go(send) // ends with ctx at the latest
		}
	}
	wg.Wait()
}

// keyOf returns a key of commands that go to one server. The first may be ASKING.
func keyOf(cmds []redis.Cmder) string { return FirstKey(cmds[len(cmds)-1]) }

// FirstKey returns the key, or the channel, that decides where a command goes.
func FirstKey(cmd redis.Cmder) string {
	at, args := 1, cmd.Args()
	if name, _ := args[0].(string); strings.HasPrefix(name, "eval") {
		at = 3
	}
	if at >= len(args) {
		return ""
	}
	key, _ := args[at].(string)
	return key
}
