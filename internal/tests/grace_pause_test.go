package tests

import (
	"bytes"
	"context"
	"io"
	"net"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"

	. "github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/internal/memredis"
	"github.com/holdfast-go/holdfast/store/redisconn"
)

// These tests check when a service that hides its IDs gets the pause after an outage.

// hostedProcess is a process whose application uses the Locker's client too.
type hostedProcess struct {
	process
	client     *redis.Client
	dialsFail  atomic.Bool
	breaksInfo atomic.Bool // A proxy hangs up at INFO.
}

type infoBreakingConn struct{ net.Conn }

func (c infoBreakingConn) Write(b []byte) (int, error) {
	if bytes.Contains(b, []byte("\r\ninfo\r\n")) {
		_ = c.Close()
		return 0, io.EOF
	}
	return c.Conn.Write(b)
}

// connectorWithPool is a client whose pool, like those of rueidis and redigo, does not show its dials.
type connectorWithPool struct {
	connector
	pool pooled
}

func (c connectorWithPool) Do(ctx context.Context, cmd redisconn.Command) redisconn.Reply {
	return c.pool.Do(ctx, cmd)
}

func newHostedProcess(e *endpoint) *hostedProcess {
	p := new(hostedProcess)
	p.client = memredis.Client(e.t, e.network, e.server().Addr(), func(o *redis.Options) {
		o.PoolSize = enoughConns
		o.Dialer = func(ctx context.Context, network, addr string) (net.Conn, error) {
			if p.dialsFail.Load() {
				return nil, &net.OpError{Op: "dial", Net: network, Err: syscall.ECONNREFUSED}
			}
			conn, err := e.network.Dial(ctx, network, addr)
			if err != nil {
				return nil, err
			}
			p.mu.Lock()
			defer p.mu.Unlock()
			p.conns = append(p.conns, conn)
			if p.breaksInfo.Load() {
				return infoBreakingConn{conn}, nil
			}
			return conn, nil
		}
	})
	client := e.adapt(p.client)
	if a, ok := client.(adapted); ok {
		client = adapted{p.client, connectorWithPool{a.adapter.(connector), pooled{p.client}}}
	}
	p.start(e.t, client, nil)
	return p
}

// outage closes the connections of p, and lets its dials fail.
func (p *hostedProcess) outage() {
	p.dialsFail.Store(true)
	p.closeConns()
}

// growPool gives the client's pool one more connection than it has, although the Locker's dials fail.
func (p *hostedProcess) growPool(t *testing.T) {
	t.Helper()
	defer p.dialsFail.Store(p.dialsFail.Swap(false))
	for range p.client.PoolStats().TotalConns + 1 {
		conn := p.client.Conn()
		defer func() { _ = conn.Close() }() // That returns it to the pool.
		require.NoError(t, conn.Ping(t.Context()).Err())
	}
}

// waitForFreeLock returns how long it takes to get a lock that nobody holds.
func (p *hostedProcess) waitForFreeLock(t *testing.T) time.Duration {
	t.Helper()
	start := time.Now()
	require.NoError(t, p.Do(t.Context(), "order", noWork, WithWait(3*defaultGrace)))
	return time.Since(start)
}

func TestPoolThatReconnectsFirstBeginsThePause(t *testing.T) {
	hidingBubble(t, func(t *testing.T, e *endpoint) {
		p := newHostedProcess(e)
		warm(t, p.Locker)
		for range 2 {
			p.outage()
			require.Error(t, doAtOnce(t, &p.process))
			time.Sleep(2 * time.Second)
			p.growPool(t)
			require.GreaterOrEqual(t, p.waitForFreeLock(t), defaultGrace)

			p.dialsFail.Store(false)
			time.Sleep(2 * time.Second)
			require.Less(t, p.waitForFreeLock(t), 2*defaultGrace)
			require.Zero(t, p.waitForFreeLock(t))
		}
	})
}

func TestLimitOfConnectionsCostsOnePause(t *testing.T) {
	hidingBubble(t, func(t *testing.T, e *endpoint) {
		p := newHostedProcess(e)
		p.dialsFail.Store(true)
		pauses := 0
		for range 5 {
			p.growPool(t)
			time.AfterFunc(time.Millisecond, func() { p.growPool(t) })
			if p.waitForFreeLock(t) >= defaultGrace {
				pauses++
			}
			time.Sleep(2 * time.Second)
		}
		require.LessOrEqual(t, pauses, 1)
	})
}

func TestLimitOfConnectionsCostsNoPauseWhenItEnds(t *testing.T) {
	hidingBubble(t, func(t *testing.T, e *endpoint) {
		p := newHostedProcess(e)
		p.growPool(t)
		pausesWhile := func(dialsFail bool) (pauses int) {
			p.dialsFail.Store(dialsFail)
			for range 20 {
				if p.waitForFreeLock(t) >= 2*time.Second {
					pauses++
				}
				time.Sleep(500 * time.Millisecond)
			}
			return pauses
		}
		for range 3 {
			require.LessOrEqual(t, pausesWhile(true), 1)
			require.Zero(t, pausesWhile(false))
			time.Sleep(20 * time.Second)
		}
	})
}

func TestOutageDuringALimitOfConnectionsGetsItsPause(t *testing.T) {
	hidingBubble(t, func(t *testing.T, e *endpoint) {
		p := newHostedProcess(e)
		p.growPool(t)
		p.dialsFail.Store(true)
		p.waitForFreeLock(t)
		p.outage()
		require.Error(t, doAtOnce(t, &p.process))
		time.Sleep(2 * time.Second)
		p.dialsFail.Store(false)
		require.GreaterOrEqual(t, p.waitForFreeLock(t), defaultGrace)
	})
}

func TestOldConnectionOfThePoolShowsThatThereWasNoOutage(t *testing.T) {
	hidingBubble(t, func(t *testing.T, e *endpoint) {
		p := newHostedProcess(e)
		if _, isAdapted := e.adapt(p.client).(adapted); isAdapted {
			t.Skip("its pool does not show whether it has reconnected")
		}
		p.growPool(t)
		p.dialsFail.Store(true)
		require.Less(t, p.waitForFreeLock(t), time.Second)
		p.dialsFail.Store(false)
		time.Sleep(2 * time.Second)
		require.Zero(t, p.waitForFreeLock(t))
	})
}

// The outage is so brief that the waiter sends no command in it.
func TestFailedDialOfASubscriptionBeginsThePause(t *testing.T) {
	for _, outage := range []time.Duration{0, 50 * time.Millisecond} {
		hidingBubble(t, func(t *testing.T, e *endpoint) {
			k, p := hold(t, e.process().Locker, "order"), newHostedProcess(e)
			waited := inBackground(func() error { return p.Do(t.Context(), "order", noWork, WithWait(time.Minute)) })
			time.Sleep(2100 * time.Millisecond)
			p.dialsFail.Store(outage > 0)
			p.closeConns()
			time.Sleep(outage)
			p.dialsFail.Store(false)
			back := time.Now()
			e.server().Admin().Del(t.Context(), k.Key())
			require.NoError(t, <-waited)
			require.Equal(t, outage > 0, time.Since(back) >= defaultGrace, time.Since(back))
		})
	}
}

func TestProxyThatHangsUpAtInfoGetsAPauseOnlyAfterAnOutage(t *testing.T) {
	ownConnectionsBubble(t, func(t *testing.T, e *endpoint) {
		p := newHostedProcess(e)
		p.breaksInfo.Store(true)
		require.Less(t, p.waitForFreeLock(t), time.Second)

		time.Sleep(time.Second)
		p.outage()
		require.Error(t, doAtOnce(t, &p.process))
		p.dialsFail.Store(false)
		require.GreaterOrEqual(t, p.waitForFreeLock(t), defaultGrace)
	})
}
