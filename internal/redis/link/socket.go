package link

import (
	"net"
	"sync"
	"time"
)

// deadlineSlack is how far a deadline may be off. To move one for each command costs more than it is worth.
const deadlineSlack = time.Millisecond

// socket is a connection as it was dialed. Only Close is safe for concurrent use.
type socket struct {
	net.Conn
	close       func() error
	read, write time.Time // the deadlines
}

func newSocket(conn net.Conn) *socket { return &socket{Conn: conn, close: sync.OnceValue(conn.Close)} }

// Close may be called again: both an interruption and go-redis close the socket.
func (s *socket) Close() error { return s.close() }

// isPipe reports whether the socket is a [net.Pipe], which has no buffers.
func (s *socket) isPipe() bool {
	local := s.LocalAddr()
	return local != nil && local.Network() == "pipe"
}

func (s *socket) SetDeadline(t time.Time) error {
	s.read, s.write = t, t
	return s.Conn.SetDeadline(t)
}

func (s *socket) SetReadDeadline(t time.Time) error {
	if !moves(&s.read, t) {
		return nil
	}
	return s.Conn.SetReadDeadline(t)
}

func (s *socket) SetWriteDeadline(t time.Time) error {
	if !moves(&s.write, t) {
		return nil
	}
	return s.Conn.SetWriteDeadline(t)
}

// moves sets a deadline to t, unless it is nearly that, and reports whether it has.
func moves(deadline *time.Time, t time.Time) bool {
	if t.Sub(*deadline).Abs() < deadlineSlack {
		return false
	}
	*deadline = t
	return true
}
