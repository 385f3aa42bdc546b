// Package memredis has redis-servers in the memory of a test: for bubbles of testing/synctest, in which a test waits for
// nothing and does not depend on how fast the machine is.
//
// A Server runs the library's scripts, many times faster than miniredis. It reports its identity and uptime, and
// loses its data, scripts and identity in a restart, as real ones do that keep nothing on disk. Tests of the
// packages redlock and proof/server compare it with a real one, at random. Miniredis is for all else.
package memredis

import (
	"crypto/rand"
	"net"
	"strings"
	"sync"
	"time"

	"github.com/alicebob/miniredis/v2/server"
	"github.com/redis/go-redis/v9"

	"github.com/holdfast-go/holdfast/internal/faultproxy"
)

// Server is a redis-server in memory, with a clock of its own. It is safe for concurrent use.
type Server struct {
	mu        sync.Mutex
	clock     Clock
	base      time.Time // when the clock was set
	keys      Keyspace
	scripts   map[string]string // by digest
	calls     map[string]int64  // of commands, those of scripts included
	listeners map[any]*listener // by connection
	id        string
	start     time.Time // by its clock

	replication *replication // nil: it says nothing of that

	hook func(name string, args []string, run func() any) any
	home *home // nil: it is on no network
}

// Test is what servers and clients end with: a testing.TB, or a case of a property test.
type Test interface{ Cleanup(func()) }

// home is a server's place on a network.
type home struct {
	t       Test
	network *faultproxy.Memory
	addr    string
	admin   *redis.Client
	peers   *server.Server // nil: killed
}

// Clock is how a server's clock differs from that of the test.
type Clock struct {
	Rate   float64 // how fast it goes; 1: as fast
	Offset time.Duration
}

// New returns a server that has been up for a day, whose clock is right.
func New() *Server {
	s := &Server{
		listeners: make(map[any]*listener), // which outlasts restarts: connections leave by themselves
		hook:      func(_ string, _ []string, run func() any) any { return run() },
	}
	s.SetClock(Clock{Rate: 1})
	s.Forget()
	s.start = s.start.AddDate(0, 0, -1)
	return s
}

// SetClock sets the clock, as seen from now on.
func (s *Server) SetClock(c Clock) {
	s.mu.Lock()
	defer s.mu.Unlock()
	up := time.Duration(0)
	if !s.base.IsZero() {
		up = s.now().Sub(s.start)
	}
	s.clock, s.base = c, time.Now()
	s.start = s.now().Add(-up)
}

// now is the server's time; mu is held.
func (s *Server) now() time.Time {
	return s.base.Add(s.clock.Offset + time.Duration(s.clock.Rate*float64(time.Since(s.base))))
}

// Forget is a restart: data, scripts and identity are gone.
func (s *Server) Forget() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.keys, s.scripts, s.calls = Keyspace{}, map[string]string{}, map[string]int64{}
	s.id, s.start = rand.Text(), s.now()
	if s.replication != nil {
		s.replication = &replication{id: rand.Text()}
	}
}

// Started returns who the server is since its latest restart, and since when it is that, by its clock.
func (s *Server) Started() (id string, start time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.id, s.start
}

// Now returns the time by its clock.
func (s *Server) Now() time.Time {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.now()
}

// Start puts a new server on a network until the end of the test. What follows is for such servers only.
func Start(t Test, network *faultproxy.Memory, addr string) *Server {
	s := New()
	s.home = &home{t: t, network: network, addr: addr}
	t.Cleanup(s.Kill)
	s.Reopen()
	s.home.admin = s.Client()
	return s
}

// Reopen closes all connections and accepts new ones, without a moment in which they are refused. Data stays.
func (s *Server) Reopen() {
	peers := server.NewServerConn()
	peers.SetPreHook(s.answer)
	s.replacePeers(peers)
	s.home.network.Host(s.home.addr, s.accept)
}

func (s *Server) accept(conn net.Conn) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.home.peers == nil { // killed during the dial
		_ = conn.Close()
		return
	}
	s.home.peers.ServeConn(conn)
}

// clients returns the number of open connections; mu is held.
func (s *Server) clients() int {
	if s.home == nil || s.home.peers == nil {
		return 0
	}
	return s.home.peers.ClientsLen()
}

func (s *Server) replacePeers(peers *server.Server) {
	s.mu.Lock()
	old := s.home.peers
	s.home.peers = peers
	s.mu.Unlock()
	if old != nil {
		old.Close() // waits for commands, which take mu
	}
}

// Addr is its address on the network.
func (s *Server) Addr() string { return s.home.addr }

// Client returns a new client of the server, or of what else opts name on the network, closed at the end of the
// test.
func (s *Server) Client(opts ...func(*redis.Options)) *redis.Client {
	return Client(s.home.t, s.home.network, s.home.addr, opts...)
}

// Admin returns a client for the test's own commands, the same one each time.
func (s *Server) Admin() *redis.Client { return s.home.admin }

// Alive reports whether it has not been killed.
func (s *Server) Alive() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.home.peers != nil
}

// Kill ends the server, with its connections. It may be called again.
func (s *Server) Kill() {
	s.home.network.Host(s.home.addr, nil)
	s.replacePeers(nil)
}

// Restart starts the server anew, having killed it if it runs.
func (s *Server) Restart() {
	s.Kill()
	s.Forget()
	s.Reopen()
}

// CommandStats returns how often each command ran since ResetStats, as redistest.Server does.
func (s *Server) CommandStats() map[string]int64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	stats := map[string]int64{}
	for name, n := range s.calls {
		stats[strings.ToLower(name)] = n
	}
	return stats
}

// ResetStats sets the counts of CommandStats to 0.
func (s *Server) ResetStats() {
	s.mu.Lock()
	defer s.mu.Unlock()
	clear(s.calls)
}
