package tests

import (
	"bytes"
	"context"
	"fmt"
	"net"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/alicebob/miniredis/v2"
	"github.com/alicebob/miniredis/v2/server"
	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	. "github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/internal/faultproxy"
)

// listeners are the connections on which somebody has subscribed. They can die without an error, as behind
// a firewall that forgets those on which nothing is said: what is written arrives nowhere, and nothing comes.
type listeners struct {
	count atomic.Int32
	dead  atomic.Int32 // so many of the first ones
}

func (a *listeners) client(t *testing.T, m *miniredis.Miniredis) *redis.Client {
	return memClient(t, m, func(o *redis.Options) {
		o.Dialer = func(context.Context, string, string) (net.Conn, error) {
			c, err := m.Dial()
			return &droppableConn{Conn: c, all: a}, err
		}
	})
}

func (a *listeners) die() { a.dead.Store(a.count.Load()) }

// droppableConn is a connection that may become one of the listeners.
type droppableConn struct {
	net.Conn
	all    *listeners
	number atomic.Int32 // among them, from 1
}

func (c *droppableConn) dead() bool {
	return c.number.Load() > 0 && c.number.Load() <= c.all.dead.Load()
}

func (c *droppableConn) Write(b []byte) (int, error) {
	if c.dead() {
		return len(b), nil
	}
	if c.number.Load() == 0 && bytes.Contains(b, []byte("subscribe")) {
		c.number.Store(c.all.count.Add(1))
	}
	return c.Conn.Write(b)
}

func (c *droppableConn) Read(b []byte) (int, error) {
	for {
		n, err := c.Conn.Read(b)
		if err != nil || !c.dead() {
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
		staysHeld(t, time.Minute, k)
		require.EqualValues(t, 1, all.count.Load(), "a connection that lives is kept")
		all.die()
		time.Sleep(time.Minute)
		require.NoError(t, operator.Break(t.Context(), "k", k.Owner()))
		time.Sleep(time.Second)
		require.ErrorIs(t, k.Err(), ErrLost)
	})
}

// Waiters hear of their grants again, too, however rare these are.
func TestRareGrantsAreHeardAfterSilence(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		var all listeners
		l, other := newTestLocker(t, all.client(t, m)), memLocker(t, m)
		k := hold(t, other, "k")
		got := acquiring(t.Context(), l, "k")
		time.Sleep(time.Minute)
		all.die()
		time.Sleep(time.Minute + 10*time.Millisecond)
		passThrough(t, k, slack-1, got) // no call was needed
	})
}

// Grants whose messages come before anybody listens, or are found by a call before their message, are no
// reason to listen on another connection: among many waiters there are always some, and so there would be no end of it.
func TestManyWaitersKeepTheirSubscription(t *testing.T) {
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
		m.Server().SetPreHook(func(_ *server.Peer, cmd string, args ...string) bool {
			if cmd == "SUBSCRIBE" && args[0] != rollChannel {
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

// miniredis.Dial returns a connection without buffers, on which the server stops reading until its replies are read.
func TestManyChannelsAtOnceOnAPipe(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		const keys = 200
		l := memLocker(t, m)
		go followLeaders(t.Context(), l, "stays") // so that the others must unsubscribe
		brief := cancelledAfter(t, time.Second)
		for i := range keys {
			go followLeaders(brief, l, fmt.Sprint("k", i))
		}
		synctest.Wait()
		require.Len(t, m.PubSubChannels(""), keys+1)
		time.Sleep(2 * time.Second)
		require.Len(t, m.PubSubChannels(""), 1)
	})
}

func TestManyChannelsNeedNoRoundTripEach(t *testing.T) {
	networkBubble(t, func(t *testing.T, m *miniredis.Miniredis, n *network) {
		const keys = 200
		n.Inject(faultproxy.Rule{Match: faultproxy.Command("SUBSCRIBE"), Do: faultproxy.DropReply()})
		l := newTestLocker(t, n.client(t))
		for i := range keys {
			go followLeaders(t.Context(), l, fmt.Sprint("k", i))
		}
		time.Sleep(100 * time.Millisecond)
		require.Len(t, m.PubSubChannels(""), keys)
	})
}

// followLeaders keeps the channel of a key subscribed until ctx is canceled.
func followLeaders(ctx context.Context, l *Locker, key string) {
	for range l.Leaders(ctx, key) { //nolint:errcheck // The test does not check the iterator's errors.
	}
}

func TestCloseAmidManySubscriptionsOnAPipe(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		const keys = 200
		l := memLocker(t, m)
		_, err := l.Leader(t.Context(), "k") // which starts the server
		require.ErrorIs(t, err, ErrNotHeld)
		var subscribed atomic.Int32
		m.Server().SetPreHook(func(_ *server.Peer, cmd string, _ ...string) bool {
			if cmd == "SUBSCRIBE" && subscribed.Add(1) <= 3 {
				time.Sleep(2 * time.Millisecond) // the others queue up meanwhile
			}
			return false
		})
		for i := range keys {
			go followLeaders(t.Context(), l, fmt.Sprint("k", i))
		}
		time.Sleep(5 * time.Millisecond)
		require.NoError(t, l.Close())
		time.Sleep(time.Second)
		require.EqualValues(t, 3, subscribed.Load())
	})
}

// refuseSubscriptions imitates a full Redis, in the versions that refuse SUBSCRIBE then.
func (n *network) refuseSubscriptions() *faultproxy.Handle {
	const full = "OOM command not allowed when used memory > 'maxmemory'."
	return n.Inject(faultproxy.Rule{Match: faultproxy.Command("SUBSCRIBE"), Do: faultproxy.Refuse(full)})
}

// follow follows the leaders of key until the end of the test.
func follow(t *testing.T, l *Locker, key string) {
	t.Helper()
	go func() { // It ends with the test's context.
		for range l.Leaders(t.Context(), key) { //nolint:errcheck // The test does not check the iterator's errors.
			continue
		}
	}()
}

// The server refuses both the probe of the holder's subscription, and the channel of a follower on the same connection.
func TestSubscriptionOutlastsAFullServer(t *testing.T) {
	for _, follows := range []bool{false, true} {
		t.Run(fmt.Sprint("beside a follower: ", follows), func(t *testing.T) {
			networkBubble(t, func(t *testing.T, m *miniredis.Miniredis, n *network) {
				l, operator := newTestLocker(t, n.client(t)), memLocker(t, m)
				k := hold(t, l, "k")
				hold(t, operator, "leader")
				time.Sleep(time.Second)
				n.refuseSubscriptions()
				if follows {
					follow(t, l, "leader")
				}
				time.Sleep(64 * time.Second) // This ends between two renewals.

				require.NoError(t, operator.Break(t.Context(), "k", k.Owner()))
				time.Sleep(time.Millisecond)
				require.ErrorIs(t, k.Err(), ErrLost)
			})
		})
	}
}

func TestSubscriptionBeginsOnceAFullServerHasRoom(t *testing.T) {
	networkBubble(t, func(t *testing.T, m *miniredis.Miniredis, n *network) {
		const fullFor, followers = 30 * time.Second, 10
		l, full := newTestLocker(t, n.client(t), WithTTL(time.Hour), WithMaxHold(Unlimited)), n.refuseSubscriptions()
		k := hold(t, l, "k")
		for i := range followers {
			follow(t, l, fmt.Sprint("leader", i))
		}
		time.Sleep(fullFor)
		full.Remove()
		const channels = followers + 2 // The holder has one for its locks, and one for roll calls.
		require.LessOrEqual(t, full.Fired(), channels+int(fullFor/time.Second), "one retry a second for all channels")
		time.Sleep(2 * time.Second)
		require.Len(t, m.PubSubChannels(""), channels)

		require.NoError(t, memLocker(t, m).Break(t.Context(), "k", k.Owner()))
		time.Sleep(time.Millisecond)
		require.ErrorIs(t, k.Err(), ErrLost)
	})
}

// A refusal explains the silence of a channel only as long as the server replies.
func TestDeadSubscriptionIsReplacedSoonAfterAFullServer(t *testing.T) {
	for _, stillFull := range []bool{false, true} {
		t.Run(fmt.Sprint("still full: ", stillFull), func(t *testing.T) {
			networkBubble(t, func(t *testing.T, m *miniredis.Miniredis, n *network) {
				l, full := newTestLocker(t, n.client(t)), n.refuseSubscriptions()
				hold(t, l, "k")
				hold(t, memLocker(t, m), "leader")
				if stillFull {
					follow(t, l, "leader")
				}
				time.Sleep(2 * time.Second)
				full.Remove()
				if !stillFull {
					time.Sleep(2 * time.Second)
				}

				n.Inject(faultproxy.Rule{Match: faultproxy.Command("SUBSCRIBE"), Times: 1, Do: faultproxy.Hang()})
				n.ResetLog()
				if !stillFull {
					follow(t, l, "leader")
				}
				time.Sleep(15 * time.Second) // A probe would need 20 s.
				require.Positive(t, n.Count("HELLO"), "the connection was not replaced")
			})
		})
	}
}

// A shard of a Ring is full, so the operator adds another.
func TestRefusedSubscriptionFollowsItsKeyToAnotherServer(t *testing.T) {
	bubble(t, func(t *testing.T, _ *miniredis.Miniredis) {
		nets := servers(t, 2)
		full, roomy := nets[0], nets[1]
		full.refuseSubscriptions()
		ring := ringClient(t, nets[:1])
		follow(t, newTestLocker(t, ring), "leader")
		time.Sleep(5 * time.Second)

		// One of the two ways to name the shards moves the key to the new one.
		for _, names := range [][2]string{{"shard0", "shard1"}, {"shard1", "shard0"}} {
			ring.SetAddrs(map[string]string{names[0]: roomy.Addr(), names[1]: full.Addr()})
			shard, err := ring.GetShardClientForKey("leader")
			require.NoError(t, err)
			if shard.Options().Addr == roomy.Addr() {
				break
			}
		}
		time.Sleep(time.Minute)
		require.NotEmpty(t, roomy.m.PubSubChannels(""))
	})
}
