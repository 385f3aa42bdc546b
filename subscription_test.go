package holdfast

import (
	"bytes"
	"context"
	"fmt"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/alicebob/miniredis/v2"
	"github.com/alicebob/miniredis/v2/server"
	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// listeners are the connections on which somebody has subscribed. They can die without an error, as behind
// a firewall that forgets those on which nothing is said: what is written arrives nowhere, and nothing comes.
type listeners struct {
	mu    sync.Mutex
	conns []*mortal
}

func (a *listeners) client(t *testing.T, m *miniredis.Miniredis) *redis.Client {
	return memClient(t, m, func(o *redis.Options) {
		o.Dialer = func(context.Context, string, string) (net.Conn, error) {
			c, err := m.Dial()
			return &mortal{Conn: c, all: a}, err
		}
	})
}

func (a *listeners) count() int {
	a.mu.Lock()
	defer a.mu.Unlock()
	return len(a.conns)
}

func (a *listeners) die() {
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, c := range a.conns {
		c.dead.Store(true)
	}
}

type mortal struct {
	net.Conn
	all  *listeners
	dead atomic.Bool
}

func (c *mortal) Write(b []byte) (int, error) {
	if c.dead.Load() {
		return len(b), nil
	}
	if bytes.Contains(b, []byte("subscribe")) {
		c.all.mu.Lock()
		if !slices.Contains(c.all.conns, c) {
			c.all.conns = append(c.all.conns, c)
		}
		c.all.mu.Unlock()
	}
	return c.Conn.Write(b)
}

func (c *mortal) Read(b []byte) (int, error) {
	for {
		n, err := c.Conn.Read(b)
		if err != nil || !c.dead.Load() {
			return n, err
		}
	}
}

// A holder hears that its lock was broken also when the connection on which it listens has died long ago
// without an error.
func TestBrokenIsHeardAfterSilence(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		var all listeners
		l, operator := newTestLocker(t, all.client(t, m)), memLocker(t, m)
		k := hold(t, l, "k", WithTTL(time.Hour), WithoutRenewal(), WithMaxHold(time.Hour))
		time.Sleep(time.Minute)
		require.NoError(t, k.Err())
		require.Equal(t, 1, all.count(), "a connection that lives is kept")
		all.die()
		time.Sleep(time.Minute)
		require.NoError(t, operator.Break(t.Context(), "k", k.Owner()))
		time.Sleep(time.Second)
		require.ErrorIs(t, k.Err(), ErrLost)
	})
}

// Those who wait hear of their grants again, too, however rare these are.
func TestRareGrantsAreHeardAfterSilence(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		var all listeners
		l, other := newTestLocker(t, all.client(t, m)), memLocker(t, m)
		k, err := other.Acquire(t.Context(), "k")
		require.NoError(t, err)
		got := make(chan time.Time, 1)
		go func() { // ends when it has had the lock
			next, err := l.Acquire(context.Background(), "k")
			if err == nil {
				got <- time.Now()
				err = next.Release()
			}
			assert.NoError(t, err)
		}()
		time.Sleep(time.Minute)
		all.die()
		time.Sleep(time.Minute + 10*time.Millisecond)
		released := time.Now()
		require.NoError(t, k.Release())
		require.Less(t, (<-got).Sub(released), 10*time.Millisecond) // of virtual time: no call was needed
	})
}

// Grants whose messages come before anybody listens, or are found by a call before their message, are no
// reason to listen on another connection: in a crowd there are always some, and so there would be no end of it.
func TestCrowdKeepsItsSubscription(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		var far atomic.Bool
		dialer := func(o *redis.Options) {
			o.Dialer = func(context.Context, string, string) (net.Conn, error) {
				if far.Load() {
					time.Sleep(300 * time.Millisecond) // virtual time
				}
				return m.Dial()
			}
		}
		lockers := []*Locker{newTestLocker(t, memClient(t, m, dialer)), newTestLocker(t, memClient(t, m, dialer))}
		for _, l := range lockers {
			cycles(t, l, 20, 1) // which opens connections
		}
		far.Store(true)
		var subscribed atomic.Int64
		m.Server().SetPreHook(func(_ *server.Peer, cmd string, _ ...string) bool {
			if cmd == "SUBSCRIBE" {
				subscribed.Add(1)
			}
			return false
		})
		together(200, func(i int) {
			err := lockers[i/20%2].Do(t.Context(), fmt.Sprint("k", i%20), func(context.Context) error {
				time.Sleep(50 * time.Millisecond)
				return nil
			})
			assert.NoError(t, err)
		})
		require.EqualValues(t, 2, subscribed.Load())
	})
}
