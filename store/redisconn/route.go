package redisconn

import (
	"context"
	"errors"
	"slices"
	"sync"

	"github.com/holdfast-go/holdfast/internal/redis/wire"
	"github.com/holdfast-go/holdfast/internal/refusal"
)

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
	var introduced []*node
	introduce := func(d *delivery) {
		if !slices.Contains(introduced, d.to) {
			introduced = append(introduced, d.to)
			r.introduce(ctx, d.cmd.FirstKey())
		}
	}
	reload := sync.OnceFunc(func() { _ = r.layout.load(ctx) }) // else the retry fails as before
	return slices.DeleteFunc(attempted, func(d *delivery) bool {
		err := d.reply.Err
		if err == nil || d.to == nil {
			return true
		}
		if r.layout != nil && ctx.Err() == nil && r.layout.redirect(d) {
			return false
		}
		if isBroken(err) || isDialError(err) || refusal.Has(err, "CLUSTERDOWN") {
			r.Reload()
		}
		if d.retried || ctx.Err() != nil {
			return true
		}
		d.retried = true
		demoted := errors.Is(err, wire.ErrReplica) || isDemoted(err)
		switch {
		case demoted && r.layout != nil:
			reload()
		case errors.Is(err, wire.ErrReplica), refusal.Has(err, "REDIRECT"): // Valkey names its primary also outside a Cluster
			introduce(d)
		case isDialError(err) && r.layout != nil && (slices.Contains(introduced, d.to) || r.layout.unknown(d.to)):
			introduce(d)
			return false
		case demoted, errors.Is(err, errDiscarded), isBroken(err) && !d.cmd.Once:
		default:
			return true
		}
		d.to, d.asking = nil, false
		return false
	})
}
