package faultproxy

import (
	"errors"
	"io"
	"net"
	"os"
	"sync"
	"syscall"
	"time"
)

// flow is one direction of a connection in memory. It takes what is written at once, as a socket does, however
// much that is.
type flow struct {
	mu       sync.Mutex
	bytes    []byte
	ended    bool // nothing more is written
	unread   bool // nobody reads any more
	deadline time.Time
	wake     chan struct{} // one element: for the one who reads, to look again
}

func newFlow() *flow { return &flow{wake: make(chan struct{}, 1)} }

func (f *flow) change(do func()) {
	f.mu.Lock()
	do()
	f.mu.Unlock()
	select {
	case f.wake <- struct{}{}:
	default:
	}
}

func (f *flow) write(b []byte) (n int, err error) {
	f.change(func() {
		if f.ended || f.unread {
			err = syscall.EPIPE
			return
		}
		f.bytes, n = append(f.bytes, b...), len(b)
	})
	return n, err
}

// look reads what is there, and says when to give up waiting for more.
func (f *flow) look(b []byte) (n int, deadline time.Time, err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	switch {
	case f.unread:
		return 0, f.deadline, net.ErrClosed
	case len(f.bytes) > 0:
		n = copy(b, f.bytes)
		f.bytes = f.bytes[n:]
	case f.ended:
		return 0, f.deadline, io.EOF
	case !f.deadline.IsZero() && !time.Now().Before(f.deadline):
		return 0, f.deadline, os.ErrDeadlineExceeded
	}
	return n, f.deadline, nil
}

func (f *flow) read(b []byte) (int, error) {
	for {
		n, deadline, err := f.look(b)
		if n > 0 || err != nil || len(b) == 0 {
			return n, err
		}
		if deadline.IsZero() {
			<-f.wake
			continue
		}
		timer := time.NewTimer(time.Until(deadline))
		select {
		case <-f.wake:
		case <-timer.C:
		}
		timer.Stop()
	}
}

// memoryConn is one end of a connection in memory. Only one goroutine may read at a time.
type memoryConn struct{ in, out *flow }

func newConns() (a, b memoryConn) {
	a = memoryConn{newFlow(), newFlow()}
	return a, memoryConn{a.out, a.in}
}

func (c memoryConn) Read(b []byte) (int, error)  { return c.in.read(b) }
func (c memoryConn) Write(b []byte) (int, error) { return c.out.write(b) }

// Close ends both directions. The other end still reads what was written.
func (c memoryConn) Close() error {
	c.in.change(func() { c.in.unread = true })
	return c.CloseWrite()
}

// CloseWrite ends one.
func (c memoryConn) CloseWrite() error {
	c.out.change(func() { c.out.ended = true })
	return nil
}

func (memoryConn) LocalAddr() net.Addr  { return memoryAddr("memory") }
func (memoryConn) RemoteAddr() net.Addr { return memoryAddr("memory") }

func (c memoryConn) SetDeadline(t time.Time) error { return c.SetReadDeadline(t) }

// SetWriteDeadline does nothing: no write waits.
func (memoryConn) SetWriteDeadline(time.Time) error { return nil }

func (c memoryConn) SetReadDeadline(t time.Time) error {
	c.in.change(func() { c.in.deadline = t })
	return nil
}

// SyscallConn is what go-redis looks at before it uses a connection again.
func (c memoryConn) SyscallConn() (syscall.RawConn, error) { return socket{c.in}, nil }

// socket says in place of a file descriptor whether a connection is as it was left: open, with nothing to read.
type socket struct{ in *flow }

func (s socket) Control(func(uintptr)) error {
	s.in.mu.Lock()
	defer s.in.mu.Unlock()
	if len(s.in.bytes) > 0 || s.in.ended || s.in.unread {
		return errors.New("the connection has ended, or has something to read")
	}
	return nil
}

func (socket) Write(func(uintptr) bool) error  { return nil }
func (s socket) Read(func(uintptr) bool) error { return s.Control(nil) }
