package tests

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"

	. "github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/internal/faultproxy"
	"github.com/holdfast-go/holdfast/internal/memredis"
)

// These tests run in virtual time, with a wrapped client whose pool is slow or hangs.

// farAway is a round trip so long that a Locker stops waiting for a check of several commands.
const farAway = 70 * time.Millisecond

// pooledHolder is a Locker on a wrapped client that has many idle connections.
type pooledHolder struct {
	*Locker
	first  *faultproxy.Proxy                // the idle connections go through it
	dialed atomic.Pointer[faultproxy.Proxy] // and new ones through this
}

func newPooledHolder(t *testing.T, e *endpoint, readTimeout time.Duration) *pooledHolder {
	t.Helper()
	h := &pooledHolder{first: e.network.NewProxy(t, e.server().Addr())}
	h.dialed.Store(h.first)
	client := memredis.Client(t, e.network, h.first.Addr(), func(o *redis.Options) {
		o.PoolSize = enoughConns
		o.ReadTimeout = readTimeout
		o.Dialer = func(ctx context.Context, network, _ string) (net.Conn, error) {
			return e.network.Dial(ctx, network, h.dialed.Load().Addr())
		}
	})
	fillPool(t, client)
	h.Locker = newTestLocker(t, struct{ redis.UniversalClient }{client})
	warm(t, h.Locker)
	return h
}

// fillPool gives the client many idle connections.
func fillPool(t *testing.T, client *redis.Client) {
	t.Helper()
	var conns []*redis.Conn
	for range 30 {
		conn := client.Conn()
		require.NoError(t, conn.Ping(t.Context()).Err())
		conns = append(conns, conn)
	}
	for _, conn := range conns {
		require.NoError(t, conn.Close()) // which returns it to the pool
	}
}

// dialFarAway makes new connections lead to s, with a long round trip.
func (h *pooledHolder) dialFarAway(e *endpoint, s *memredis.Server) {
	proxy := e.network.NewProxy(e.t, s.Addr())
	proxy.Inject(faultproxy.Rule{Match: faultproxy.Any(), Do: faultproxy.Delay(farAway)})
	h.dialed.Store(proxy)
}

// The former primary hangs soon after the promotion. With the short read timeout that looks like a crash.
func TestHolderIsToldFirstIfItsPoolHangs(t *testing.T) {
	for _, readTimeout := range []time.Duration{100 * time.Millisecond, 3 * time.Second} {
		for hangsAfter := time.Duration(0); hangsAfter < 2*checkEvery; hangsAfter += 2 * checkEvery / 5 {
			t.Run(fmt.Sprintf("timeout %v, after %v", readTimeout, hangsAfter), func(t *testing.T) {
				endpointBubbleWith(t, "go-redis", func(t *testing.T, e *endpoint) {
					rival, holder, replica := e.process(), newPooledHolder(t, e, readTimeout), e.lag()
					k := hold(t, holder.Locker, "k")
					time.Sleep(10 * time.Millisecond)

					e.server().SetReplicas(0)
					e.moveTo(replica)
					holder.dialFarAway(e, replica)
					rival.cutOff()()
					time.AfterFunc(hangsAfter, holder.first.Hang)
					hold(t, rival.Locker, "k")
					require.ErrorIs(t, k.Err(), ErrLost)
				})
			})
		}
	}
}

// In each case a new connection shows another replication ID before the pool has replied, but there is no successor.
func TestSlowPoolIsNoFailover(t *testing.T) {
	const lasts = 4 * time.Second
	for name, event := range map[string]func(e *endpoint, holder *pooledHolder){
		"the first replica attaches": func(e *endpoint, holder *pooledHolder) {
			holder.first.Inject(faultproxy.Rule{Match: faultproxy.Any(), Do: faultproxy.Delay(lasts)})
			holder.dialFarAway(e, e.server())
			e.server().Intercept(func(name string, _ []string, run func() any) any {
				reply := run()
				if info, ok := reply.(string); ok && name == "INFO" {
					return strings.Replace(info, "master_replid:", "master_replid:new", 1)
				}
				return reply
			})
		},
		"a restarted server loads its data": func(e *endpoint, holder *pooledHolder) {
			restarted, ready := e.lag(), time.Now().Add(lasts)
			restarted.Intercept(func(name string, _ []string, run func() any) any {
				switch {
				case time.Now().After(ready), name == "HELLO":
					return run()
				case name == "INFO":
					return fmt.Sprint(run(), "loading:1\r\n")
				}
				return errors.New("LOADING Redis is loading the dataset in memory")
			})
			holder.first.Down()
			holder.dialFarAway(e, restarted)
		},
	} {
		t.Run(name, func(t *testing.T) {
			endpointBubbleWith(t, "go-redis", func(t *testing.T, e *endpoint) {
				holder := newPooledHolder(t, e, 2*lasts)
				k := hold(t, holder.Locker, "k")
				event(e, holder)
				time.Sleep(lasts + afterGrace)
				require.NoError(t, k.Err())
			})
		})
	}
}
