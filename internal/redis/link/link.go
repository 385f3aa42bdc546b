// Package link sends commands to Redis servers, on a few connections that nobody else uses. A [Link]
// leads to one primary. A [Router] has a Link for each primary of a client.
//
// A command passes the hooks of the user's client (sender.go). If a connection is free, the caller's
// goroutine writes it and reads the reply. Otherwise it waits for the next batch, which shares one
// write (lane.go). A call returns when its context ends, whatever the server and the network do
// (monitor.go). It does not depend on a new connection (fallback.go).
//
// A [wire.Guard] is told which server each connection leads to (guard.go). wire.go and command.go
// put all this behind the interfaces of package wire.
//
// # Why go-redis is used in this way
//
//   - The caller's goroutine talks to the server, because handing a command to another one costs two wake-ups.
//   - All connections to one primary belong to one private client, because each client adds a pool name to the metrics.
//   - AutoPipeline is not used. All users of the client share it, and it splits batches between retryable and other
//     commands. It also encodes arguments without sending them, so ownerArg would miscount copies.
//   - go-redis silently retries commands after network errors, unless their method NoRetry returns true.
//   - A Sentinel client is recognized by its address, "FailoverClient". It keeps a silent Sentinel for minutes, unless
//     a dial ends with an error that is not one of package context.
package link

import (
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/holdfast-go/holdfast/internal/redis/clients"
	"github.com/holdfast-go/holdfast/internal/redis/wire"
	"github.com/holdfast-go/holdfast/store/clock"
	"github.com/holdfast-go/holdfast/store/group"
)

const (
	restConns = 3                // how many connections are kept for restTime without work
	restTime  = 15 * time.Second // longer than the default time between renewals
	spareTime = time.Second      // how long further ones are kept
)

// Link is the way to one server. It is safe for concurrent use, and connects when it is first used.
type Link struct {
	// Ordinary commands and Urgent ones share connections and batches, and the urgent ones go first.
	// Renewals have a lane of their own: they wait for no other command.
	Ordinary, Urgent, Renewals Sender

	// Joining is Ordinary for a command that another is about to follow, so that both share a write.
	Joining Sender

	// Direct is for a caller that makes its own batches and bounds their number. Each call gets a
	// connection to itself, makes one try, and writes nothing after it has returned.
	Direct Sender

	ctx       context.Context // ends what no caller waits for
	client    *redis.Client
	hooks     clients.Hooks
	sentinel  bool                  // see sentinel.go
	onStall   func(key string)      // if not nil, it is called again and again while the server of key fails; it does not wait
	hasMoved  func(key string) bool // if not nil, it reports whether key belongs to another Link by now
	connector connector
	group     *group.Group
	pinned    chan struct{} // one element for each connection that Pin has lent
	needed    *atomic.Bool  // the last connection stays, however long it is idle; see [Router.Keep]
	refusedAt atomic.Int64  // a clock.Instant: when the client's pool last had to stand in

	guard      wire.Guard    // nil: all commands are sent to any server
	pooled     bool          // all commands go through the client's pool, see shared.go
	generation atomic.Uint32 // how often all connections were given up
	poolDials  atomic.Uint32 // how many connections the client's pool had made when the guard last saw it

	detour      atomic.Pointer[detour] // see detour.go
	relocations throttle

	named atomic.Pointer[string] // the address that the Sentinels have named last

	leavingSentinel atomic.Bool

	poolTest      chan struct{} // one element while poolReplies runs; it guards poolRepliedAt
	poolRepliedAt clock.Instant

	probeMu sync.Mutex
	probe   *clients.ClosedProbe // nil until it is needed

	mu        sync.Mutex
	lanes     [2]lane
	idle      []*conn // the one that was used last is last
	parked    *conn   // an outdated one, see fallback.go
	spare     []*request
	monitor   alarm
	stall     alarm
	reaper    alarm
	roundTrip time.Duration // of the latest reply, if that was slow; else 0
	closed    bool
}

// New returns a Link to the server of client. Its goroutines are counted in g.
func New(client *redis.Client, g *group.Group) *Link {
	known := clients.Of(client)
	l := &Link{
		ctx: context.Background(), client: client, hooks: known.Hooks, sentinel: known.Kind == clients.Sentinel,
		connector: connector{options: client.Options()},
		needed:    new(atomic.Bool), group: g, poolTest: make(chan struct{}, 1), pinned: make(chan struct{}, client.Options().PoolSize),
	}
	l.Ordinary = Sender{link: l, lane: &l.lanes[ordinaryLane]}
	l.Urgent = Sender{link: l, lane: &l.lanes[ordinaryLane], urgent: true}
	l.Renewals = Sender{link: l, lane: &l.lanes[renewalLane]}
	l.Joining = Sender{link: l, lane: &l.lanes[ordinaryLane], joining: true}
	l.Direct = Sender{link: l, lane: &l.lanes[ordinaryLane], direct: true}
	l.monitor.ring, l.stall.ring, l.reaper.ring = l.inspect, l.checkStalled, l.reap
	return l
}

// Close closes the idle connections, and the others when their commands end. The Link still works
// afterwards, with a new connection for each command.
func (l *Link) Close() {
	l.mu.Lock()
	l.closed = true
	idle := l.idle
	l.idle = nil
	l.discardParked()
	l.mu.Unlock()
	for _, c := range idle {
		c.close()
	}
	l.connector.close()
}

// hasCurrentConn reports whether an idle connection leads to the present primary; mu is held.
func (l *Link) hasCurrentConn() bool {
	if len(l.idle) == 0 {
		return false
	}
	c := l.idle[len(l.idle)-1]
	return c.epoch.Load() == l.epoch() && c.generation.Load() == l.generation.Load()
}

// Disconnect makes the Link replace all its connections before they are used again.
func (l *Link) Disconnect() {
	l.generation.Add(1)
	l.mu.Lock()
	defer l.mu.Unlock()
	l.discardIdle()
	l.discardParked()
}

// take returns an idle connection, or a new one; mu is held.
func (l *Link) take() *conn {
	last := len(l.idle) - 1
	if last < 0 {
		return l.newConn()
	}
	c := l.idle[last]
	l.idle = slices.Delete(l.idle, last, last+1)
	return c
}

// put takes back a connection whose last command has ended, broken by err or not. That a new one
// has failed says nothing of the others, which may be the only ones that work; mu is held.
func (l *Link) put(c *conn, err error) {
	switch {
	case c.ctx.Err() != nil, l.closed, !c.connected():
		l.discard(c)
	case c.outdated && (err == nil || errors.Is(err, errUnfit)):
		l.park(c)
	case c.outdated, !c.proven && err != nil:
		l.discard(c)
	case err != nil:
		l.discard(c)
		l.discardIdle()
	default:
		if !c.proven {
			l.discardParked()
		}
		c.proven = true
		l.idle = append(l.idle, c)
		l.reaper.set(spareTime)
	}
}

// discard closes a connection that is not in use.
func (l *Link) discard(c *conn) {
	l.group.Start(c.close) // ends at once, unless TLS waits to say goodbye
}

// discardIdle closes all idle connections, because they lead where one has just failed; mu is held.
func (l *Link) discardIdle() {
	for _, c := range l.idle {
		l.discard(c)
	}
	l.idle = nil
}

// reap closes the connections that have had nothing to do for a while.
func (l *Link) reap() {
	clientClosed := l.ClientClosed()
	if clientClosed {
		l.connector.close()
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.reaper.armed = false
	if c := l.parked; c != nil {
		if clientClosed || (time.Since(c.used) >= restTime && !l.needed.Load()) {
			l.discardParked()
		}
		l.reaper.set(spareTime)
	}
	for len(l.idle) > 0 {
		keep := restTime
		if len(l.idle) > restConns {
			keep = spareTime
		}
		if (time.Since(l.idle[0].used) < keep || len(l.idle) == 1 && l.needed.Load()) && !clientClosed {
			l.reaper.set(spareTime)
			return
		}
		l.discard(l.idle[0])
		l.idle = slices.Delete(l.idle, 0, 1)
	}
	l.spare = nil
}

// ClientClosed reports whether the user's client has been closed.
func (l *Link) ClientClosed() bool {
	l.probeMu.Lock()
	defer l.probeMu.Unlock()
	if l.probe == nil {
		l.probe = clients.NewClosedProbe(l.client)
	}
	return l.probe.Closed()
}

// alarm is a timer that costs nothing to set while it runs. It is guarded by Link.mu.
type alarm struct {
	ring  func()
	timer *time.Timer
	armed bool
}

func (a *alarm) set(d time.Duration) {
	switch {
	case a.armed:
	case a.timer == nil:
		a.timer = time.AfterFunc(d, a.ring)
	default:
		a.timer.Reset(d)
	}
	a.armed = true
}
