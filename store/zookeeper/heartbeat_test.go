package zookeeper

import (
	"bytes"
	"context"
	"encoding/binary"
	"io"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast/store/clock"
)

const idleTimeout = 40 * time.Second

// emptyServer is a server in memory whose only node is "/". If that is unreadable, it refuses even to tell whether the node
// exists, as ZooKeeper does from 3.8.4 and 3.9.2 on.
type emptyServer struct{ unreadable bool }

func (s emptyServer) DialContext(context.Context, string, string) (net.Conn, error) {
	client, server := net.Pipe()
	go s.serve(server) // ends with the connection
	return client, nil
}

func (s emptyServer) serve(conn net.Conn) {
	const exists, noNode, noAuth, statSize = 3, -101, -102, 68
	defer func() { _ = conn.Close() }()
	if readFrame(conn) == nil {
		return
	}
	writeFrame(conn, int32(0), int32(idleTimeout.Milliseconds()), int64(1), int32(passwordSize), [passwordSize]byte{})
	for request := readFrame(conn); request != nil; request = readFrame(conn) {
		number, zxid := request[:4], int64(1)
		switch {
		case binary.BigEndian.Uint32(request[4:]) != exists:
			writeFrame(conn, number, zxid, int32(0))
		case !bytes.HasPrefix(request[8:], []byte("\x00\x00\x00\x01/")):
			writeFrame(conn, number, zxid, int32(noNode))
		case s.unreadable:
			writeFrame(conn, number, zxid, int32(noAuth))
		default:
			writeFrame(conn, number, zxid, int32(0), [statSize]byte{})
		}
	}
}

// readFrame returns the next message without its length, or nil if the connection has ended.
func readFrame(conn net.Conn) []byte {
	var size uint32
	if binary.Read(conn, binary.BigEndian, &size) != nil {
		return nil
	}
	frame := make([]byte, size)
	if _, err := io.ReadFull(conn, frame); err != nil {
		return nil
	}
	return frame
}

func writeFrame(conn net.Conn, fields ...any) {
	var frame []byte
	for _, field := range fields {
		frame, _ = binary.Append(frame, binary.BigEndian, field) // all have a fixed size
	}
	_, _ = conn.Write(append(binary.BigEndian.AppendUint32(nil, uint32(len(frame))), frame...)) // the next read fails too
}

// idleFor returns a connection to server that has sent only heartbeats for d.
func idleFor(t *testing.T, server emptyServer, d time.Duration) *connection {
	l := newLink()
	l.linkSettings = linkSettings{
		asked: idleTimeout, tick: defaultTick, servers: []string{"127.0.0.1:1"}, dialer: server,
		drift: func(time.Duration) time.Duration { return 0 }, expired: func() {},
	}
	t.Cleanup(func() { l.close(false, time.Minute) })
	c, err := l.connected(t.Context())
	require.NoError(t, err)
	synctest.Sleep(d)
	return c
}

// After an idle time, the first write proves that the session outlasts the longest lease.
func TestHeartbeatsNeedNoPermission(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := idleFor(t, emptyServer{unreadable: true}, time.Minute)
		c.link.mu.Lock()
		defer c.link.mu.Unlock()
		c.wrote(clock.Now())
		require.GreaterOrEqual(t, c.link.aliveUntil.Sub(clock.Now()), c.link.maxTTL(idleTimeout))
	})
}

func TestIdleConnectionDoesNotGrow(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := idleFor(t, emptyServer{}, time.Hour)
		c.link.mu.Lock()
		defer c.link.mu.Unlock()
		require.InDelta(t, heartbeats, len(c.touches), 1, "those of one timeout")
	})
}
