package faultproxy

import (
	"bufio"
	"context"
	"io"
	"net"
	"os"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/alicebob/miniredis/v2"
	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast/internal/leaktest"
)

// patience is how long a client waits. Only on virtual time does a test let it run out.
const patience = time.Minute

var bg = context.Background()

func TestMain(m *testing.M) { leaktest.Main(m) }

// onSockets returns a proxy and its server, for what a network in memory does not have: ports, and HELLO.
func onSockets(t *testing.T) (*Proxy, *miniredis.Miniredis) {
	t.Parallel()
	m := miniredis.RunT(t)
	return New(t, m.Addr()), m
}

// inBubble runs fn on virtual time, with a proxy in memory and its server.
func inBubble(t *testing.T, fn func(t *testing.T, p *Proxy, m *miniredis.Miniredis)) {
	synctest.Test(t, func(t *testing.T) {
		m := miniredis.NewMiniRedis()
		unused, err := m.Dial() // which starts it
		require.NoError(t, err)
		require.NoError(t, unused.Close())
		t.Cleanup(m.Close)
		network := NewMemory()
		network.Host("127.0.0.1:1", m.Server().ServeConn)
		fn(t, network.NewProxy(t, "127.0.0.1:1"), m)
	})
}

// newClient returns a client that does not retry, and has already opened a connection.
func newClient(t *testing.T, p *Proxy, change ...func(*redis.Options)) *redis.Client {
	t.Helper()
	opt := &redis.Options{Addr: p.Addr(), Dialer: p.network.Dial, MaxRetries: -1, DialerRetries: 1, ReadTimeout: patience}
	for _, f := range change {
		f(opt)
	}
	c := redis.NewClient(opt)
	t.Cleanup(func() { _ = c.Close() })
	require.NoError(t, c.Ping(bg).Err())
	return c
}

// rawConn is a client without any cleverness.
type rawConn struct {
	t *testing.T
	net.Conn
	in *bufio.Reader
}

func dialRaw(t *testing.T, p *Proxy) *rawConn { return dialOn(t, p.network, p.Addr()) }

func dialOn(t *testing.T, n network, addr string) *rawConn {
	t.Helper()
	conn, err := n.Dial(bg, "tcp", addr)
	require.NoError(t, err)
	t.Cleanup(func() { _ = conn.Close() })
	return &rawConn{t, conn, bufio.NewReader(conn)}
}

// send sends the commands, each a line of words, in one piece.
func (c *rawConn) send(commands ...string) *rawConn {
	var out []byte
	for _, cmd := range commands {
		var words [][]byte
		for _, w := range strings.Fields(cmd) {
			words = append(words, BulkReply(w))
		}
		out = append(out, ArrayReply(words...)...)
	}
	return c.sendRaw(string(out))
}

func (c *rawConn) sendRaw(s string) *rawConn {
	_, err := io.WriteString(c.Conn, s)
	require.NoError(c.t, err)
	return c
}

// What a client may see in place of a line.
const (
	silence = "(silence)"
	closed  = "(closed)"
)

// gets fails the test unless these lines come next.
func (c *rawConn) gets(lines ...string) *rawConn {
	c.t.Helper()
	for _, want := range lines {
		require.NoError(c.t, c.SetReadDeadline(time.Now().Add(patience)))
		got, err := c.in.ReadString('\n')
		if os.IsTimeout(err) {
			got += silence
		} else if err != nil {
			got += closed
		}
		require.Equal(c.t, want, strings.TrimSuffix(got, "\r\n"))
	}
	return c
}
