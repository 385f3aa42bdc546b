package faultproxy

import (
	"bytes"
	"context"
	"math/rand/v2"
	"net"
	"sync"
	"testing"
	"time"
)

// Stream stands between clients and one server of any protocol over TCP. It knows nothing of what
// passes, so it acts on all of it: what it holds back or delays arrives later and in order, as in a
// network that loses packets for a while, or is lost together with its connection. All its methods are
// safe for concurrent use.
type Stream struct {
	network  network
	listener net.Listener
	wg       sync.WaitGroup // the accept loop, and all that serves connections

	mu      sync.Mutex
	backend string
	gates   [directions]chan struct{} // closed: it flows
	trigger func(request []byte) bool // the next request that it accepts holds replies back; nil: none
	jitter  time.Duration
	breaks  int // one piece in so many from the server breaks its connection instead; 0: none
	alive   context.Context
	cut     context.CancelFunc // ends the connections that are there
}

const (
	requests = iota
	replies
	directions
)

// piece is some bytes, as they were read.
type piece struct {
	b   []byte
	due time.Time
}

// NewStream starts a proxy for the server at backend, on a free port of 127.0.0.1, and closes it
// when the test ends.
func NewStream(t testing.TB, backend string) *Stream {
	t.Helper()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatalf("starting the proxy: %v", err)
	}
	return NewStreamAt(t, listener, backend)
}

// NewStreamAt is NewStream with a listener, which the proxy closes.
func NewStreamAt(t testing.TB, listener net.Listener, backend string) *Stream {
	return streamOn(t, loopback{}, listener, backend)
}

func streamOn(t testing.TB, n network, listener net.Listener, backend string) *Stream {
	s := &Stream{network: n, listener: listener, backend: backend}
	for i := range s.gates {
		s.gates[i] = make(chan struct{})
		close(s.gates[i])
	}
	s.alive, s.cut = context.WithCancel(context.Background())
	s.wg.Go(s.accept) // ended by the end of the listener
	t.Cleanup(func() {
		_ = listener.Close()
		s.mu.Lock()
		s.cut()
		s.mu.Unlock()
		s.wg.Wait()
	})
	return s
}

// Addr is where clients connect to.
func (s *Stream) Addr() string { return s.listener.Addr().String() }

// SetBackend makes connections accepted from now on go to another server.
func (s *Stream) SetBackend(addr string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.backend = addr
}

// Hold holds back what clients send, and what the server sends, or lets it go on.
func (s *Stream) Hold(fromClients, fromServer bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.hold(requests, fromClients)
	s.hold(replies, fromServer)
}

// hold is called with s.mu held.
func (s *Stream) hold(direction int, held bool) {
	select {
	case <-s.gates[direction]:
		if held {
			s.gates[direction] = make(chan struct{})
		}
	default:
		if !held {
			close(s.gates[direction])
		}
	}
}

// HoldRepliesTo holds back what the server sends from the moment at which a client sends something
// that match accepts. Match sees what was read at once, and is called under a lock.
func (s *Stream) HoldRepliesTo(match func(request []byte) bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.trigger = match
}

// Jitter delays all that the server sends from now on by random times below most. Zero ends it.
func (s *Stream) Jitter(most time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.jitter = most
}

// Break loses one in n pieces that the server sends, and with it the connection. Zero ends it.
func (s *Stream) Break(n int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.breaks = n
}

// CutAll closes every connection that exists now. What was held back is lost. New ones are accepted.
func (s *Stream) CutAll() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.cut()
	s.alive, s.cut = context.WithCancel(context.Background())
}

func (s *Stream) accept() {
	for {
		client, err := s.listener.Accept()
		if err != nil {
			return
		}
		s.mu.Lock()
		ctx, kill := context.WithCancel(s.alive)
		backend := s.backend
		s.mu.Unlock()
		server, err := s.network.Dial(ctx, "tcp", backend)
		if err != nil {
			kill()
			_ = client.Close()
			continue
		}
		context.AfterFunc(ctx, func() { // which wakes those who read
			_ = client.Close()
			_ = server.Close()
		})
		s.wg.Go(func() { // ended by the end of both directions
			defer kill()
			var both sync.WaitGroup
			both.Go(func() { s.carry(ctx, kill, requests, client, server) })
			both.Go(func() { s.carry(ctx, kill, replies, server, client) })
			both.Wait()
		})
	}
}

// carry brings what from says to to, and ends to after the last of it, as a network would.
func (s *Stream) carry(ctx context.Context, kill func(), direction int, from, to net.Conn) {
	defer func() { _ = to.Close() }()
	pieces := newQueue[piece]()
	s.wg.Go(func() { // ended by the end of from
		defer pieces.close()
		var last time.Time
		for buf := make([]byte, 1<<16); ; {
			n, err := from.Read(buf)
			if err != nil {
				return
			}
			delay, broken := s.fateOf(direction, buf[:n])
			if broken {
				kill()
				return
			}
			if due := time.Now().Add(delay); due.After(last) {
				last = due
			}
			pieces.push(piece{bytes.Clone(buf[:n]), last})
		}
	})
	for {
		p, ok := pieces.pop(ctx)
		if !ok || !s.pass(ctx, direction, p.due) {
			return
		}
		if _, err := to.Write(p.b); err != nil {
			return
		}
	}
}

// fateOf returns what is to become of bytes that were read.
func (s *Stream) fateOf(direction int, b []byte) (delay time.Duration, broken bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if direction == requests {
		if s.trigger != nil && s.trigger(b) {
			s.trigger = nil
			s.hold(replies, true)
		}
		return 0, false
	}
	if s.jitter > 0 {
		delay = rand.N(s.jitter)
	}
	return delay, s.breaks > 0 && rand.IntN(s.breaks) == 0
}

// pass waits until a piece is due and may go on. It reports false when its connection ends before.
func (s *Stream) pass(ctx context.Context, direction int, due time.Time) bool {
	for passed := (chan struct{})(nil); await(ctx, passed, due); {
		s.mu.Lock()
		gate := s.gates[direction]
		s.mu.Unlock()
		if gate == passed { // else it has been shut again
			return true
		}
		passed = gate
	}
	return false
}
