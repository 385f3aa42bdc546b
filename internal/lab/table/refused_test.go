package table

import (
	"context"
	"fmt"
	"io"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/gomodule/redigo/redis"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/internal/faultproxy"
	"github.com/holdfast-go/holdfast/internal/memredis"
)

// refusedConn is a connection on which nothing reaches the server.
type refusedConn struct {
	net.Conn
	replies io.Reader
}

func (c refusedConn) Read(p []byte) (int, error) { return c.replies.Read(p) }
func (refusedConn) Write(p []byte) (int, error)  { return len(p), nil }

// poolWithOneConn returns a pool with one idle connection to a server in memory. Until accept is called, the server
// replies to each further connection with refusal, and closes it.
func poolWithOneConn(t *testing.T, refusal string, options ...redis.DialOption) (pool *redis.Pool, accept func()) {
	network := faultproxy.NewMemory()
	proxy := network.NewProxy(t, memredis.Start(t, network, "127.0.0.1:1").Addr())
	proxy.Slow(time.Millisecond) // so that concurrent commands cannot share a connection
	var refusing atomic.Bool
	pool = &redis.Pool{MaxIdle: 2, DialContext: func(ctx context.Context) (redis.Conn, error) {
		conn, err := network.Dial(ctx, "tcp", proxy.Addr())
		if err != nil {
			return nil, err
		}
		if !refusing.Load() {
			return redis.NewConn(conn, 0, 0), nil
		}
		dial := redis.DialNetDial(func(string, string) (net.Conn, error) {
			return refusedConn{conn, strings.NewReader("-" + refusal + "\r\n")}, nil
		})
		return redis.Dial("tcp", proxy.Addr(), append([]redis.DialOption{dial}, options...)...)
	}}
	t.Cleanup(func() { _ = pool.Close() })
	require.NoError(t, ping(pool))
	refusing.Store(true)
	return pool, func() { refusing.Store(false) }
}

// wrapConns hides the optional interfaces of the connections that pool dials from now on.
func wrapConns(pool *redis.Pool) {
	dial := pool.DialContext
	pool.DialContext = func(ctx context.Context) (redis.Conn, error) {
		conn, err := dial(ctx)
		return struct{ redis.Conn }{conn}, err
	}
}

func ping(pool *redis.Pool) error {
	conn := pool.Get()
	defer func() { _ = conn.Close() }()
	_, err := conn.Do("PING")
	return err
}

func countLocks(t *testing.T, l *holdfast.Locker) int {
	t.Helper()
	keys, err := listed(t, l)
	require.NoError(t, err)
	return len(keys)
}

// redigo has no handshake that would notice a refusal, and needs a connection for each concurrent command.
func TestOneIdleConnectionIsEnough(t *testing.T) {
	const locks = 20
	login := []redis.DialOption{redis.DialPassword("old")}
	for name, row := range map[string]struct {
		refusal    string
		options    []redis.DialOption
		firstFails bool // a command that gets this reply is not retried
		wrapped    bool
	}{
		"maxclients":              {refusal: "ERR max number of clients reached"},
		"wrapped connections":     {refusal: "ERR max number of clients reached", wrapped: true},
		"maxclients at the login": {refusal: "ERR max number of clients reached", options: login},
		"a first password":        {refusal: "NOAUTH Authentication required.", firstFails: true},
		"a changed password":      {refusal: "WRONGPASS invalid username-password pair", options: login},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				pool, accept := poolWithOneConn(t, row.refusal, row.options...)
				if row.wrapped {
					wrapConns(pool)
				}
				l := newLocker(t, redigoService{pool})
				for i := range locks {
					hold(t, l, fmt.Sprint("order", i))
				}
				if row.firstFails {
					_, err := listed(t, l)
					require.ErrorContains(t, err, row.refusal)
				}
				for _, pause := range []time.Duration{0, 800 * time.Millisecond, 2 * time.Second} {
					time.Sleep(pause)
					require.Equal(t, locks, countLocks(t, l))
					require.NoError(t, ping(pool), "no refused connection is left in the pool")
				}

				accept()
				time.Sleep(2 * time.Second)
				require.NoError(t, pool.Close())
				require.Equal(t, locks, countLocks(t, l), "the Locker has its own connection again")
			})
		})
	}
}
