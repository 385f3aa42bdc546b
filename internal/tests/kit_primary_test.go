package tests

import (
	"context"
	"fmt"
	"net"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/redis/go-redis/v9"

	. "github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/internal/faultproxy"
	"github.com/holdfast-go/holdfast/internal/memredis"
	"github.com/holdfast-go/holdfast/internal/redistest"
)

const (
	defaultGrace = 3 * time.Second
	checkEvery   = time.Second // a Locker checks its server so often
)

// endpoint is an address, in a bubble, whose primary can be replaced.
type endpoint struct {
	t       *testing.T
	network *faultproxy.Memory
	adapt   func(*redis.Client) redis.UniversalClient // see adapters

	mu      sync.Mutex
	primary *memredis.Server
	started int
}

// endpointBubble runs fn for each of adapters.
func endpointBubble(t *testing.T, fn func(t *testing.T, e *endpoint)) {
	t.Helper()
	for adapter := range adapters {
		t.Run(adapter, func(t *testing.T) { endpointBubbleWith(t, adapter, fn) })
	}
}

// ownConnectionsBubble is endpointBubble for what needs a Locker that identifies a server before it sends a command there.
func ownConnectionsBubble(t *testing.T, fn func(t *testing.T, e *endpoint)) {
	t.Helper()
	for _, adapter := range []string{"go-redis", "connector"} {
		t.Run(adapter, func(t *testing.T) { endpointBubbleWith(t, adapter, fn) })
	}
}

func endpointBubbleWith(t *testing.T, adapter string, fn func(t *testing.T, e *endpoint)) {
	t.Helper()
	if testing.Short() && adapter == "pooled" {
		t.Skip("the long tests run it")
	}
	redistest.NoServer(t)
	synctest.Test(t, func(t *testing.T) {
		t.Cleanup(func() { time.Sleep(time.Minute) }) // of virtual time: what clients that were closed have begun ends
		e := &endpoint{t: t, network: faultproxy.NewMemory(), adapt: adapters[adapter]}
		e.primary = e.start()
		e.primary.SetReplicas(1)
		fn(t, e)
	})
}

func (e *endpoint) start() *memredis.Server {
	e.started++
	return memredis.Start(e.t, e.network, fmt.Sprint("127.0.0.1:", e.started))
}

func (e *endpoint) server() *memredis.Server {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.primary
}

func (e *endpoint) moveTo(s *memredis.Server) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.primary = s
}

// lag returns a replica that gets no further writes.
func (e *endpoint) lag() *memredis.Server {
	replica := e.start()
	replica.Succeed(e.server())
	return replica
}

// crashTo kills the primary, and moves the address to a replica.
func (e *endpoint) crashTo(replica *memredis.Server) {
	old := e.server()
	e.moveTo(replica)
	old.Kill()
}

// primaryChanges are the ways in which the writes since a moment are lost. Each is called at that moment, and returns the change.
var primaryChanges = map[string]func(e *endpoint) (change func()){
	"crash": func(e *endpoint) func() {
		replica := e.lag()
		return func() { e.crashTo(replica) }
	},
	"planned": func(e *endpoint) func() { // the old primary goes on serving its connections
		replica := e.lag()
		e.server().SetReplicas(0)
		return func() { e.moveTo(replica) }
	},
	"restart": func(e *endpoint) func() { return e.server().Restart },
}

// eachPrimaryChange runs fn in a bubble for each of primaryChanges.
func eachPrimaryChange(t *testing.T, fn func(t *testing.T, e *endpoint, loseWrites func() (change func()))) {
	t.Helper()
	for name, begin := range primaryChanges {
		for adapter := range adapters {
			if name == "planned" && adapter == "pooled" {
				continue // its client stays with the old primary, and the Locker has no other way
			}
			t.Run(name+" "+adapter, func(t *testing.T) {
				endpointBubbleWith(t, adapter, func(t *testing.T, e *endpoint) { fn(t, e, func() func() { return begin(e) }) })
			})
		}
	}
}

// process is a Locker whose way to the endpoint can be cut.
type process struct {
	*Locker

	mu      sync.Mutex
	cut     bool
	conns   []net.Conn
	changes []PrimaryChange
}

// client returns a client of the endpoint for p.
func (e *endpoint) client(p *process) *redis.Client {
	return memredis.Client(e.t, e.network, "127.0.0.1:1000", func(o *redis.Options) {
		o.PoolSize = enoughConns
		o.Dialer = func(ctx context.Context, network, _ string) (net.Conn, error) {
			p.mu.Lock()
			defer p.mu.Unlock()
			addr := e.server().Addr()
			if p.cut {
				addr = "127.0.0.1:1001" // where nobody is
			}
			conn, err := e.network.Dial(ctx, network, addr)
			if err == nil {
				p.conns = append(p.conns, conn)
			}
			return conn, err
		}
	})
}

// newcomer returns a process that has not talked to any server.
func (e *endpoint) newcomer(opts ...Option) *process {
	p := new(process)
	p.start(e.t, e.adapt(e.client(p)), opts)
	return p
}

func (p *process) start(t *testing.T, client redis.UniversalClient, opts []Option) {
	observer := AddObserver(Observer{PrimaryChanged: func(c PrimaryChange) {
		p.mu.Lock()
		defer p.mu.Unlock()
		p.changes = append(p.changes, c)
	}})
	p.Locker = newTestLocker(t, client, append(opts, observer)...)
}

// process returns a process that has talked to the present primary.
func (e *endpoint) process(opts ...Option) *process {
	p := e.newcomer(opts...)
	warm(e.t, p.Locker)
	return p
}

// cutOff keeps the process from all servers until heal is called.
func (p *process) cutOff() (heal func()) {
	p.setCut(true)
	p.closeConns()
	return func() { p.setCut(false) }
}

func (p *process) setCut(cut bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.cut = cut
}

// closeConns closes the connections of the process, and lets no dial fail.
func (p *process) closeConns() {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, conn := range p.conns {
		_ = conn.Close()
	}
}

// reported returns the kept and lost locks of each change that the process has reported.
func (p *process) reported() (counts [][2]int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, c := range p.changes {
		counts = append(counts, [2]int{c.Kept, c.Lost})
	}
	return counts
}

// commandsDuring returns how often the primary runs which command during fn, but for handshakes.
func (e *endpoint) commandsDuring(fn func()) map[string]int {
	counts := map[string]int{}
	e.server().Intercept(func(name string, _ []string, run func() any) any {
		if name != "HELLO" {
			counts[strings.ToLower(name)]++
		}
		return run()
	})
	fn()
	e.server().Intercept(func(_ string, _ []string, run func() any) any { return run() })
	return counts
}
