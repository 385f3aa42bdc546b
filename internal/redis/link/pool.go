package link

import (
	"context"

	"github.com/redis/go-redis/v9"

	"github.com/holdfast-go/holdfast/internal/redis/wire"
	"github.com/holdfast-go/holdfast/internal/refusal"
	"github.com/holdfast-go/holdfast/store/clock"
)

// The client's pool does not show its connections. So the Guard sees the pool as one, whenever that has dialed.

// throughPool calls send with those of the commands that may be sent. Each has its reply or its error afterwards.
func (l *Link) throughPool(ctx context.Context, cmds []redis.Cmder, send func([]redis.Cmder)) {
	_ = l.identifyPoolIfChanged(ctx) // the commands meet the same error
	if cmds = l.admit(cmds); len(cmds) > 0 {
		send(cmds)
		verify(cmds, func() error { return l.identifyPoolIfChanged(ctx) })
	}
}

func (l *Link) identifyPoolIfChanged(ctx context.Context) error {
	if l.guard == nil {
		return nil
	}
	open, removed := poolCounts(l.client)
	if open+removed == l.poolDials.Load() {
		return nil
	}
	err := l.identifyPool(ctx)
	if err == nil {
		l.poolDials.Store(open + removed)
	}
	return err
}

func (l *Link) identifyPool(ctx context.Context) error {
	return l.guard.Identify(ctx, poolConn{l, clock.Now()})
}

// poolConn is the client's pool as a [wire.Conn].
type poolConn struct {
	link  *Link
	asked clock.Instant
}

func (p poolConn) Process(ctx context.Context, cmd redis.Cmder) error {
	client := withHooks(p.link.client, divert{})
	err := detach(ctx, p.link.group, []redis.Cmder{cmd}, func(copies []redis.Cmder) error { return client.Process(ctx, copies[0]) })
	if breaksConn(err) || refusal.Has(err, "WRONGPASS") {
		return &unverifiedError{err}
	}
	return err
}

func (p poolConn) Send(ctx context.Context, cmd wire.Command) wire.Reply {
	return send(ctx, p.Process, cmd)
}

func (p poolConn) Query(ctx context.Context, cmd wire.Command) wire.Reply { return p.Send(ctx, cmd) }

func (p poolConn) Addr() string          { return p.link.addr() }
func (p poolConn) Dialed() clock.Instant { return p.asked }
func (p poolConn) DiscardOthers()        { p.link.generation.Add(1) }

// SendHere implements [wire.Link].
func (l *Link) SendHere(ctx context.Context, cmd wire.Command) wire.Reply {
	if l.pooled {
		return poolConn{link: l}.Send(ctx, cmd)
	}
	return send(ctx, l.Ordinary.Process, cmd)
}
