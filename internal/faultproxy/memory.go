package faultproxy

import (
	"context"
	"fmt"
	"net"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/holdfast-go/holdfast/internal/redistest"
)

// network is how a proxy is reached, and reaches its server.
type network interface {
	freeAddr(t testing.TB) string
	listen(addr string) (net.Listener, error)
	Dial(ctx context.Context, _, addr string) (net.Conn, error)
}

// loopback is the network of this machine.
type loopback struct{}

// freeAddr returns a port that no other test takes while the proxy is down.
func (loopback) freeAddr(t testing.TB) string { return fmt.Sprint("127.0.0.1:", redistest.FreePort(t)) }

func (loopback) listen(addr string) (net.Listener, error) { return net.Listen("tcp", addr) }

func (loopback) Dial(ctx context.Context, _, addr string) (net.Conn, error) {
	dialer := net.Dialer{Timeout: dialTimeout}
	return dialer.DialContext(ctx, "tcp", addr)
}

// Memory is a network without sockets, for a bubble of testing/synctest, whose time stands still while
// anything waits for a socket. It is safe for concurrent use.
//
// Its proxies answer HELLO by themselves, also while they hang: go-redis may hold a mutex while it
// connects, and in a bubble no time passes while anybody waits for one.
type Memory struct {
	mu    sync.Mutex
	hosts map[string]func(net.Conn) // by address
	ports atomic.Int32
}

// firstPort is where the addresses of proxies begin. Those of servers are below.
const firstPort = 10000

// NewMemory returns a network on which nobody is.
func NewMemory() *Memory { return &Memory{hosts: make(map[string]func(net.Conn))} }

// Host gives the far ends of connections to addr to accept, which must not wait. Nil ends it: connections are
// refused. An address is one of 127.0.0.1, because go-redis looks up names.
func (m *Memory) Host(addr string, accept func(net.Conn)) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.hosts[addr] = accept
}

// NewProxy is New for a server of this network.
func (m *Memory) NewProxy(t testing.TB, backend string) *Proxy {
	t.Helper()
	return startOn(t, m, backend)
}

// Dial connects to an address; it is for the Dialer of redis.Options.
func (m *Memory) Dial(ctx context.Context, _, addr string) (net.Conn, error) {
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	m.mu.Lock()
	accept := m.hosts[addr]
	m.mu.Unlock()
	if accept == nil {
		return nil, &net.OpError{Op: "dial", Err: fmt.Errorf("%s: %w", addr, syscall.ECONNREFUSED)}
	}
	near, far := newConns()
	accept(far)
	return near, nil
}

func (m *Memory) freeAddr(testing.TB) string {
	return fmt.Sprint("127.0.0.1:", firstPort+m.ports.Add(1))
}

func (m *Memory) listen(addr string) (net.Listener, error) {
	l := &memoryListener{addr: memoryAddr(addr), network: m, conns: newQueue[net.Conn]()}
	m.Host(addr, l.conns.push)
	return l, nil
}

// memoryListener is a net.Listener of a Memory.
type memoryListener struct {
	addr    memoryAddr
	network *Memory
	conns   *queue[net.Conn]
}

type memoryAddr string

func (memoryAddr) Network() string  { return "memory" }
func (a memoryAddr) String() string { return string(a) }

func (l *memoryListener) Accept() (net.Conn, error) {
	if conn, ok := l.conns.pop(context.Background()); ok {
		return conn, nil
	}
	return nil, net.ErrClosed
}

func (l *memoryListener) Close() error {
	l.network.Host(string(l.addr), nil)
	l.conns.close()
	return nil
}

func (l *memoryListener) Addr() net.Addr { return l.addr }
