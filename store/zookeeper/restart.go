package zookeeper

import (
	"context"
	"encoding/binary"
	"fmt"
	"io"
	"time"

	"github.com/go-zookeeper/zk"

	"github.com/holdfast-go/holdfast/store/clock"
)

// An ensemble that has lost its data hangs up on a client that has seen more than it has, for ever. So that client must be
// replaced. But servers without a quorum hang up too, and so does a proxy before servers that are down. When those are back they
// give the old session a whole timeout, in which its nodes would keep everybody out. So the new client ends it first.

// errHungUp is the failure of a connection that has ended before the server's greeting.
var errHungUp = fmt.Errorf("%w: a server accepts connections but closes them without starting a session: it may have no quorum, "+
	"have too many connections, or have lost its data", zk.ErrConnectionClosed)

const (
	// minHangUps is how often each server must have hung up, on average, before the client is replaced. One that is only
	// starting does so once or twice.
	minHangUps = 5

	// maxRestartDelay limits how long a session is kept only for the places of its waiters.
	maxRestartDelay = 30 * time.Second
)

// restartDelay returns how long after the end of a connection its client may be replaced. By then every lease has ended
// that the connection has confirmed.
func (c *connection) restartDelay() time.Duration {
	return max(c.link.maxTTL(c.timeout), min(2*c.timeout, maxRestartDelay))
}

// restart replaces the client if the servers keep hanging up, and reports whether it has.
func (l *link) restart() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	refused := l.resumable != nil && l.hangUps >= minHangUps*len(l.servers)
	if !refused || l.ended || clock.Now() < l.restartAt {
		return false
	}
	l.abandoned, l.resumable = l.resumable, nil
	l.group.Start(l.zk.Close) // ends within seconds, by itself
	_ = l.connect()           // which has succeeded before, with the same arguments
	return true
}

// endAbandoned ends the session of the client that was replaced, if there is one.
func (l *link) endAbandoned(address string, limit time.Duration) error {
	l.mu.Lock()
	last := l.abandoned
	l.mu.Unlock()
	if last == nil {
		return nil
	}
	conn, err := l.dialWithin(address, limit)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(l.ctx, l.greetingLimit(limit))
	defer cancel()
	context.AfterFunc(ctx, func() { _ = conn.Close() })
	err = endSession(conn, last)
	if err != nil {
		return errHungUp
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.abandoned = nil
	return nil
}

// The two requests of endSession, as the protocol has them. Length counts the bytes after it.
type (
	connectRequest struct {
		Length, Version int32
		LastZxid        int64
		Timeout         int32
		Session         int64
		PasswordLength  int32
		Password        [passwordSize]byte
	}
	closeRequest struct{ Length, Number, Kind int32 }
)

// closeSession is the kind of a closeRequest.
const closeSession = -11

// endSession takes up the session of last on a new connection, and closes it. The client has no call for that.
func endSession(conn io.ReadWriter, last *connection) error {
	connect := connectRequest{Timeout: int32(last.timeout.Milliseconds()), Session: last.session, PasswordLength: passwordSize}
	connect.Length = int32(binary.Size(connect) - 4)
	copy(connect.Password[:], last.greeting[greetingSize-passwordSize:])
	err := binary.Write(conn, binary.BigEndian, connect)
	if err != nil {
		return err
	}
	greeting := make([]byte, greetingSize)
	_, err = io.ReadFull(conn, greeting)
	if err != nil || sessionOf(greeting) == 0 {
		return err
	}
	err = binary.Write(conn, binary.BigEndian, closeRequest{Length: 8, Number: 1, Kind: closeSession})
	if err != nil {
		return err
	}
	// Wait for the rest of the greeting, and for the first byte of the reply.
	rest := 4 + int64(binary.BigEndian.Uint32(greeting)) - greetingSize
	_, err = io.CopyN(io.Discard, conn, rest+1)
	return err
}
