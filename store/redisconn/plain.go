package redisconn

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/holdfast-go/holdfast/internal/bound"
	"github.com/holdfast-go/holdfast/internal/redis/wire"
	"github.com/holdfast-go/holdfast/internal/refusal"
	"github.com/holdfast-go/holdfast/store/clock"
	"github.com/holdfast-go/holdfast/store/group"
)

// maxParallel is how many commands of one batch a plainClient has in flight.
const maxParallel = 8

// plainClient is the [wire.Client] of a Client that is no [Connector]. It does not see connections, so it has the Guard
// identify the server after each command whose reply could be wrong on a new primary. It is its own only Link and Server.
type plainClient struct {
	client     Client
	subscriber *subscriber // nil: none
	group      *group.Group
	guard      wire.Guard
	identified atomic.Bool // the Guard has seen the server since the latest Disconnect
}

func newPlain(client Client, g *group.Group, newGuard func(wire.Link) wire.Guard) *plainClient {
	p := &plainClient{client: client, group: g}
	if s, ok := client.(Subscriber); ok {
		p.subscriber = &subscriber{client: s}
	}
	p.guard = newGuard(p)
	return p
}

func (p *plainClient) Traits() wire.Traits {
	return wire.Traits{
		Kind: wire.Wrapper, Inner: wire.Single, NoPubSub: p.subscriber == nil,
		CannotPin: fmt.Sprintf("needs a client that is a redisconn.Connector, which %T is not", p.client),
	}
}

func (p *plainClient) Sender(lane wire.Lane) wire.Sender {
	if lane == wire.Reading {
		return p
	}
	return guarded{p}
}

var errServersUnknown = errors.New("the servers of this client are not known")

func (p *plainClient) ServerOf(context.Context, string) (wire.Server, error) {
	return nil, errServersUnknown
}

func (p *plainClient) Subscriber(context.Context, string) (wire.Subscriber, error) {
	return p.subscriber, nil
}

// Primaries refuses a Cluster, of which a scan would see one member only.
func (p *plainClient) Primaries(ctx context.Context) ([]wire.Server, error) {
	if isClusterMember(p.Send(ctx, wire.New("info", "server")).Text()) {
		return nil, refusal.Final(fmt.Errorf("on a Redis Cluster this needs a client that is a redisconn.Cluster, which %T is not", p.client))
	}
	return []wire.Server{p}, nil
}

func isClusterMember(info string) bool {
	return wire.InfoField(info, "redis_mode") == "cluster" || wire.InfoField(info, "server_mode") == "cluster"
}

func (p *plainClient) EachPrimary(_ context.Context, fn func(wire.Server)) error {
	fn(p)
	return nil
}

func (p *plainClient) LinkFor(context.Context, string) (wire.Link, error) { return p, nil }

func (p *plainClient) Pin(context.Context, wire.Lane, func(wire.Pinned) error) error {
	return errServersUnknown
}

func (p *plainClient) Reload()                 {}
func (p *plainClient) Keep(bool)               {}
func (p *plainClient) Close(time.Duration)     {}
func (p *plainClient) Explain(err error) error { return explain(err) }
func (p *plainClient) LoggedIn() bool          { return false }
func (p *plainClient) DB() int                 { return -1 }
func (p *plainClient) ClientClosed() bool      { return false }
func (p *plainClient) Disconnect()             { p.identified.Store(false) }

// Send calls the client on another goroutine, because it may ignore ctx.
func (p *plainClient) Send(ctx context.Context, cmd wire.Command) wire.Reply {
	translated := commandOf(cmd)
	p.group.Add()
	reply, err := bound.Call(ctx, func() (reply Reply, err error) {
		defer p.group.Done()
		err = refusal.Contain(func() error {
			reply = p.client.Do(ctx, translated)
			return nil
		})
		return reply, err
	})
	if err != nil {
		return wire.Reply{Err: err, Resent: true}
	}
	return replyOf(reply, !reply.SentOnce)
}

func (p *plainClient) SendAll(ctx context.Context, cmds []wire.Command) []wire.Reply {
	replies := make([]wire.Reply, len(cmds))
	var next atomic.Int64
	var wg sync.WaitGroup
	for range min(len(cmds), maxParallel) {
		wg.Go(func() { // ends with ctx at the latest
			for i := next.Add(1) - 1; i < int64(len(cmds)); i = next.Add(1) - 1 {
				replies[i].Err = ctx.Err()
				if replies[i].Err == nil {
					replies[i] = p.Send(ctx, cmds[i])
				}
			}
		})
	}
	wg.Wait()
	return replies
}

func (p *plainClient) SendHere(ctx context.Context, cmd wire.Command) wire.Reply {
	return p.Send(ctx, cmd)
}

func (p *plainClient) Check(ctx context.Context, _ bool) error {
	err := p.guard.Identify(ctx, plainConn{p, clock.Now()})
	if err == nil {
		p.identified.Store(true)
	}
	return revealLoginError(err)
}

// guarded sends the commands of locks.
type guarded struct{ p *plainClient }

func (g guarded) Send(ctx context.Context, cmd wire.Command) wire.Reply {
	return g.SendAll(ctx, []wire.Command{cmd})[0]
}

func (g guarded) SendAll(ctx context.Context, cmds []wire.Command) []wire.Reply {
	p := g.p
	if !p.identified.Load() {
		_ = p.Check(ctx, false) // the commands meet the same error
	}
	replies := sendAdmitted(p.guard.Admit, cmds, func(admitted []wire.Command) []wire.Reply {
		if len(admitted) == 1 {
			return []wire.Reply{p.Send(ctx, admitted[0])}
		}
		return p.SendAll(ctx, admitted)
	})
	check := sync.OnceValue(func() error { return p.Check(ctx, false) })
	for i, r := range replies {
		confirmsOwner := cmds[i].Once && r.Int() == 1 // a release or an Extend has found its lock, on whichever primary
		if r.Err != nil || confirmsOwner {
			continue
		}
		if err := check(); err != nil && !errors.Is(err, wire.ErrReplica) {
			replies[i] = wire.Reply{Err: fmt.Errorf("identifying the server: %v", err), Resent: r.Resent} //nolint:errorlint // not the command's own
		}
	}
	return replies
}

// sendAdmitted calls send with the commands that admit allows, if there are any, and returns a reply for each of cmds.
func sendAdmitted(admit func(wire.Command) error, cmds []wire.Command, send func([]wire.Command) []wire.Reply) []wire.Reply {
	replies := make([]wire.Reply, len(cmds))
	admitted := make([]wire.Command, 0, len(cmds))
	for i, cmd := range cmds {
		if err := admit(cmd); err != nil {
			replies[i].Err = refusal.Unsent(err)
		} else {
			admitted = append(admitted, cmd)
		}
	}
	if len(admitted) == 0 {
		return replies
	}
	sent := send(admitted)
	for i := range replies {
		if replies[i].Err == nil {
			replies[i], sent = sent[0], sent[1:]
		}
	}
	return replies
}

// plainConn is a plainClient as a [wire.Conn].
type plainConn struct {
	p     *plainClient
	asked clock.Instant
}

func (c plainConn) Send(ctx context.Context, cmd wire.Command) wire.Reply {
	return hideLoginError(c.p.Send(ctx, cmd))
}

// Query refuses to identify a Cluster, where each command may reach another member.
func (c plainConn) Query(ctx context.Context, cmd wire.Command) wire.Reply {
	reply := c.Send(ctx, cmd)
	if isClusterMember(reply.Text()) {
		return wire.Reply{Err: ServerError("ERR the members of a Cluster cannot be told apart")}
	}
	return reply
}

func (c plainConn) Addr() string          { return "" }
func (c plainConn) Dialed() clock.Instant { return c.asked }
func (c plainConn) DiscardOthers()        {}
