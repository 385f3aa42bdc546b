package link

import (
	"context"
	"errors"
	"net"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/holdfast-go/holdfast/internal/bound"
	"github.com/holdfast-go/holdfast/internal/redis/clients"
	"github.com/holdfast-go/holdfast/internal/refusal"
	"github.com/holdfast-go/holdfast/store/clock"
	"github.com/holdfast-go/holdfast/store/group"
)

// redialAfter is how long commands go straight to the client's pool after a connection was refused.
const redialAfter = time.Second

// exchangeOrBorrow sends commands once. If the server accepts no new connection, as at maxclients,
// it uses an idle one of the client's pool.
func (s *Sender) exchangeOrBorrow(ctx context.Context, cmds []redis.Cmder, pool redis.ProcessPipelineHook, first bool) error {
	l := s.link
	if s.direct { // a borrowed connection may be written after the call has returned
		return s.exchange(ctx, cmds, first)
	}
	if !l.recentlyRefused() {
		err := s.exchange(ctx, cmds, first)
		if err == nil || !l.poolMayWork(err) {
			return err
		}
		l.refusedAt.Store(int64(clock.Now()))
	}
	single := make([]redis.Cmder, len(cmds))
	for i, cmd := range cmds {
		single[i] = &clients.OnceCmd{Cmd: redis.NewCmd(ctx, cmd.Args()...)}
	}
	l.throughPool(ctx, single, func(admitted []redis.Cmder) {
		_ = detach(ctx, l.group, admitted, func(copies []redis.Cmder) error { return pool(ctx, copies) }) // each has its error
	})
	for i, cmd := range cmds {
		copyReply(cmd, single[i])
	}
	err := clients.Spread(nil, cmds...)
	if err != nil && ctx.Err() != nil {
		return errAbandoned
	}
	return err
}

// recentlyRefused reports whether the client's pool should be used without another attempt to connect.
func (l *Link) recentlyRefused() bool {
	at := clock.Instant(l.refusedAt.Load())
	if at == 0 || clock.Now().Sub(at) >= redialAfter {
		return false
	}
	l.mu.Lock()
	idle := len(l.idle)
	l.mu.Unlock()
	return idle == 0 && l.client.PoolStats().IdleConns > 0
}

// poolMayWork reports whether err says that a new connection was refused, and the client has an old one.
// If the server cannot be reached at all, the old ones are probably dead too.
func (l *Link) poolMayWork(err error) bool {
	if !isConnectError(err) || refusal.IsFinal(err) {
		return false
	}
	if errors.Is(err, errPoolIsFaster) { // it has just replied, even if its connections are all busy again
		return true
	}
	if netErr, ok := errors.AsType[net.Error](err); ok && netErr.Timeout() {
		return false
	}
	// The dial of a Sentinel client also fails when only the Sentinels cannot be reached.
	if opErr, ok := errors.AsType[*net.OpError](err); ok && opErr.Op == "dial" && !l.sentinel {
		return false
	}
	return l.client.PoolStats().IdleConns > 0
}

// detach calls send on another goroutine, because a connection of the client's pool cannot be
// interrupted. send gets copies of the commands, so that detach can return when ctx is canceled.
func detach(ctx context.Context, g *group.Group, cmds []redis.Cmder, send func(copies []redis.Cmder) error) error {
	copies := make([]redis.Cmder, len(cmds))
	for i, cmd := range cmds {
		copies[i] = cmd.Clone()
		if cmd.NoRetry() {
			copies[i] = &clients.OnceCmd{Cmd: copies[i].(*redis.Cmd)}
		}
	}
	g.Add()
	_, err := bound.Call(ctx, func() (struct{}, error) {
		defer g.Done()
		return struct{}{}, refusal.Contain(func() error {
			_ = clients.Spread(send(copies), copies...)
			return nil
		})
	})
	if err != nil {
		return fail(cmds, err)
	}
	for i, cmd := range cmds {
		copyReply(cmd, copies[i])
		copy(cmd.Args(), copies[i].Args()) // the caller sees what hooks have changed
	}
	return clients.Spread(nil, cmds...)
}
