//go:build unix && !aix

package link

import (
	"crypto/tls"
	"errors"
	"syscall"
	"time"
)

// quiet reports whether an idle socket is open and has nothing to read. It looks through TLS, whose
// goodbye is something to read, but not through other wrappers.
func (s *socket) quiet() bool {
	inner := s.Conn
	if secure, ok := inner.(*tls.Conn); ok {
		inner = secure.NetConn()
	}
	conn, ok := inner.(syscall.Conn)
	if !ok {
		return true
	}
	raw, err := conn.SyscallConn()
	if err != nil || s.SetReadDeadline(time.Time{}) != nil { // that of the last command may have passed
		return false
	}
	quiet := true
	err = raw.Read(func(fd uintptr) (done bool) {
		var buf [1]byte
		_, _, err := syscall.Recvfrom(int(fd), buf[:], syscall.MSG_PEEK|syscall.MSG_DONTWAIT)
		quiet = errors.Is(err, syscall.EAGAIN)
		return true
	})
	return err == nil && quiet
}
