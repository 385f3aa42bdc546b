package failover

import (
	"context"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast/internal/redis/route"
	"github.com/holdfast-go/holdfast/internal/redis/wire"
	"github.com/holdfast-go/holdfast/store/clock"
	"github.com/holdfast-go/holdfast/store/group"
)

// namedConn leads to the primary "a", or to its successor "b". Each script replies with that name.
type namedConn struct {
	route.Conn
	name string
}

func (namedConn) Close() error                    { return nil }
func (c namedConn) Addr() string                  { return c.name }
func (namedConn) State(time.Duration) route.State { return route.Fit }

func (c namedConn) Send(_ context.Context, cmd wire.Command) wire.Reply {
	if cmd.Name() != "info" {
		return wire.Reply{Value: []any{c.name}}
	}
	info := "# Server\r\nrun_id:" + c.name + "\r\nmaster_replid:" + c.name + "\r\n"
	if c.name == "b" {
		info += "master_replid2:a\r\n"
	}
	return wire.Reply{Value: info}
}

func (c namedConn) SendAll(ctx context.Context, cmds []wire.Command) []wire.Reply {
	return []wire.Reply{c.Send(ctx, cmds[0])}
}

// movingServer is an address whose first connection leads to the given primary, and all others to "b".
type movingServer struct {
	unusedServer
	first string
	dials atomic.Int32
}

func (*movingServer) Addr() string      { return "" }
func (*movingServer) Pool() wire.Sender { return nil }

func (s *movingServer) Connect(context.Context) (route.Conn, error) {
	if s.dials.Add(1) == 1 {
		return namedConn{name: s.first}, nil
	}
	return namedConn{name: "b"}, nil
}

// pausedGuard calls pause before or after its first identification.
type pausedGuard struct {
	*guard
	test   *testing.T
	pause  func()
	after  bool
	paused atomic.Bool

	// successorDelay is how long a later connection to the successor needs to get ready after its identification.
	successorDelay time.Duration
}

func (g *pausedGuard) Identify(ctx context.Context, conn wire.Conn) error {
	assert.False(g.test, conn.WasIdentified(), "the guard would think that a proxy has moved the connection")
	switch {
	case g.paused.Swap(true):
		if conn.Addr() == "b" {
			defer time.Sleep(g.successorDelay)
		}
	case g.after:
		defer g.pause()
	default:
		g.pause()
	}
	return g.guard.Identify(ctx, conn)
}

// Admit starts no periodic checks, unlike that of the guard.
func (*pausedGuard) Admit(wire.Command) error { return nil }

// switchingStore calls meanwhile in the middle of an adoption.
type switchingStore struct {
	fakeStore
	meanwhile func()
}

func (s *switchingStore) Switched() { s.meanwhile() }

// awaitBlocked returns when no other goroutine of the bubble can run. Unlike [synctest.Wait], it also returns if one of them
// waits for a mutex.
func awaitBlocked() {
	inBubble := regexp.MustCompile(`(?m)^goroutine .*synctest bubble.*$`)
	canRun := func(header string) bool {
		return !strings.Contains(header, "(durable)") && !strings.Contains(header, "Mutex.Lock")
	}
	stacks := make([]byte, 1<<20)
	for {
		headers := inBubble.FindAllString(string(stacks[:runtime.Stack(stacks, true)]), -1)
		// The first goroutine is the caller.
		if !slices.ContainsFunc(headers[1:], canRun) {
			return
		}
		runtime.Gosched()
	}
}

// overlap says how the connection of a renewal is made while another connection adopts the successor.
type overlap struct {
	leadsTo         string // The connection leads to this primary.
	passedBefore    bool   // The guard has accepted it before the adoption.
	resumesInMiddle bool   // It continues during the adoption, and not afterwards.

	// successorDelay is how long the other connection needs to get ready after the adoption.
	successorDelay time.Duration
}

func TestRenewalThatConnectsDuringAnAdoptionReachesTheSuccessor(t *testing.T) {
	for name, o := range map[string]overlap{
		"passed before, ready after":         {leadsTo: "a", passedBefore: true},
		"passed before, ready in the middle": {leadsTo: "a", passedBefore: true, resumesInMiddle: true},
		"asked in the middle":                {leadsTo: "a", resumesInMiddle: true},
		"asked after":                        {leadsTo: "a"},
		"refused before the other is ready":  {leadsTo: "a", passedBefore: true, resumesInMiddle: true, successorDelay: ms},
		"one to the successor stays":         {leadsTo: "b", resumesInMiddle: true},
	} {
		t.Run(name, func(t *testing.T) { synctest.Test(t, o.run) })
	}
}

func (o overlap) run(t *testing.T) {
	resumed := make(chan struct{})
	resume := sync.OnceFunc(func() { close(resumed) })
	store := &switchingStore{meanwhile: func() {
		if o.resumesInMiddle {
			resume()
			awaitBlocked()
		}
	}}
	address := &movingServer{first: o.leadsTo}
	adapter := &route.Adapter{Server: func(string) route.Server { return address }}
	adapter.Kind, adapter.Inner = wire.Single, wire.Single
	// If the renewal's connection is refused before the other one is ready, the renewal dials again, as with a real client.
	adapter.Retry = route.Retry{DialAttempts: 2, DialBackoff: func(int) time.Duration { return 100 * ms }}
	owner := route.Owner{Context: t.Context(), Group: new(group.Group)}
	tracker, _ := New(adapter, owner, store)
	tracker.timing = defaultTiming
	g := &guard{t: tracker}
	g.primary.Store(server("a", func(p *primary) { p.foundAt, p.readAt = clock.Now().Add(-time.Minute), clock.Now() }))
	tracker.guards = []*guard{g}
	owner.NewGuard = func(l wire.Link) wire.Guard {
		g.link = l
		return &pausedGuard{guard: g, test: t, after: o.passedBefore, pause: func() { <-resumed }, successorDelay: o.successorDelay}
	}
	router := route.New(adapter, owner)
	defer router.Close(time.Minute)

	renewal := make(chan wire.Reply, 1)
	go func() { renewal <- router.Sender(wire.Renewals).Send(t.Context(), wire.New("eval")) }()
	time.Sleep(ms)
	require.NoError(t, g.link.Check(t.Context(), true))
	resume()
	reply := <-renewal
	require.NoError(t, reply.Err)
	assert.Equal(t, []any{"b"}, reply.Value)
	if o.leadsTo == "b" {
		assert.EqualValues(t, 2, address.dials.Load(), "one dial is the renewal's, and one the check's")
	}
}
