package holdfast

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"github.com/alicebob/miniredis/v2"
	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast/internal/faultproxy"
)

// election lets a leader win and a follower stand. next gets a value when the follower leads.
func election(t *testing.T, leader, follower *Locker) (stopLeader func(), next chan int) {
	next = make(chan int, 2)
	stopLeader = campaign(t, leader, 0, next)
	<-next
	campaign(t, follower, 1, next)
	time.Sleep(time.Second)
	return stopLeader, next
}

func TestFollowerWhoseSubscriptionAProxyRefuses(t *testing.T) {
	networkBubble(t, func(t *testing.T, m *miniredis.Miniredis, n *network) {
		n.Inject(faultproxy.Rule{Match: faultproxy.Command("subscribe"), Do: faultproxy.Refuse("ERR not on this plan")})
		stop, next := election(t, memLocker(t, m), newTestLocker(t, n.client(t)))
		stop()
		time.Sleep(time.Second + slack)
		require.Len(t, next, 1)
	})
}

// The subscription is answered, but by a server that the leader does not talk to, as an old primary is.
func TestFollowerThatListensToTheWrongServer(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		n, bulk := newNetwork(t, m), faultproxy.BulkReply
		confirmed := faultproxy.ArrayReply(bulk("subscribe"), bulk("holdfast:{k}:lead:k"), faultproxy.IntReply(1))
		n.onNext(faultproxy.Command("subscribe"), faultproxy.Raw(confirmed))
		stop, next := election(t, memLocker(t, m, WithTTL(6*time.Second)), newTestLocker(t, n.client(t)))
		time.Sleep(8 * time.Second)
		stop()
		time.Sleep(slack)
		require.Len(t, next, 1)
	})
}

func TestFollowerHearsOfAReleaseInTheBackground(t *testing.T) {
	networkBubble(t, func(t *testing.T, m *miniredis.Miniredis, n *network) {
		stop, next := election(t, newTestLocker(t, n.client(t)), memLocker(t, m))
		time.Sleep(defaultTTL / 2)
		n.readOnlyFor(releaseLimit + time.Second)
		stop()
		time.Sleep(releaseLimit + 3*time.Second)
		require.Len(t, next, 1)
	})
}

// The follower has seen a lease that a clock which was set back has made long, and that the leader then shortens.
func TestFollowerOfALeaseThatShrinks(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		c, leads := memClient(t, m), make(chan int, 2)
		campaign(t, newTestLocker(t, c, WithTTL(3*time.Second)), 0, leads)
		<-leads
		m.SetTTL("k", time.Hour)
		campaign(t, memLocker(t, m), 1, leads)
		time.Sleep(2500 * time.Millisecond)
		require.NoError(t, c.Close())
		time.Sleep(m.TTL("k") + slack)
		require.Len(t, leads, 1)
	})
}

// leadOnce makes l the leader of "k" until the test ends. It does not campaign again after a loss.
func leadOnce(t *testing.T, l *Locker) *Lock {
	won := make(chan *Lock, 1)
	go func() { // ends with the test
		_ = l.Lead(t.Context(), "k", func(ctx context.Context) error {
			won <- LockFrom(ctx)
			<-t.Context().Done()
			return nil
		})
	}()
	return <-won
}

// watchLeaders returns a function that reports the owner value that Leaders has last yielded for "k".
func watchLeaders(t *testing.T, l *Locker) (owner func() string) {
	var last atomic.Value
	last.Store("")
	go func() { // ends with the test
		for leader, err := range l.Leaders(t.Context(), "k") {
			if err == nil || errors.Is(err, ErrNotHeld) {
				last.Store(leader.Owner)
			}
		}
	}()
	return func() string { return last.Load().(string) }
}

// Whoever holds the key and whatever frees it, a follower, Leaders and a waiter each notice within a second.
func TestFreeKeyIsNoticed(t *testing.T) {
	holders := map[string]func(*testing.T, *Locker) *Lock{
		"Lead":    leadOnce,
		"Acquire": func(t *testing.T, l *Locker) *Lock { return hold(t, l, "k") },
	}
	causes := map[string]func(m *miniredis.Miniredis, k *Lock){
		"Release":  func(_ *miniredis.Miniredis, k *Lock) { _ = k.Release() },
		"DEL":      func(m *miniredis.Miniredis, _ *Lock) { m.Del("k") },
		"FLUSHALL": func(m *miniredis.Miniredis, _ *Lock) { m.FlushAll() },
		"expiry":   func(m *miniredis.Miniredis, _ *Lock) { m.SetTTL("k", time.Millisecond) },
		"Break":    func(_ *miniredis.Miniredis, k *Lock) { _ = k.l.Break(context.Background(), "k", k.Owner()) },
	}
	observers := map[string]func(*testing.T, *Locker) (noticed func() bool){
		"follower": func(t *testing.T, l *Locker) func() bool {
			leads := make(chan int, 1)
			campaign(t, l, 1, leads)
			return func() bool { return len(leads) == 1 }
		},
		"Leaders": func(t *testing.T, l *Locker) func() bool {
			owner := watchLeaders(t, l)
			return func() bool { return owner() == "" }
		},
		"waiter": func(t *testing.T, l *Locker) func() bool {
			got := acquiring(t.Context(), l, "k")
			return func() bool { return len(got) == 1 }
		},
	}
	for holder, take := range holders {
		for cause, free := range causes {
			for observer, observe := range observers {
				t.Run(holder+"/"+cause+"/"+observer, func(t *testing.T) {
					bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
						k := take(t, memLocker(t, m))
						noticed := observe(t, memLocker(t, m))
						time.Sleep(2100 * time.Millisecond)
						require.False(t, noticed())
						free(m, k)
						time.Sleep(time.Second)
						require.True(t, noticed())
					})
				})
			}
		}
	}
}

func TestLeaderIsCanceledBeforeItsSuccessorStarts(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		k, leads := leadOnce(t, memLocker(t, m)), make(chan int)
		campaign(t, memLocker(t, m), 1, leads)
		time.Sleep(2100 * time.Millisecond)
		m.Del("k")
		<-leads
		require.ErrorIs(t, k.Err(), ErrLost)
	})
}

// A holder that sends no heartbeats, or one every TTL/4 as leaders of earlier releases do, costs a follower
// one command a second and few connections.
func TestFollowerOfAQuietHolder(t *testing.T) {
	for name, every := range map[string]time.Duration{"Acquire": time.Hour, "earlier release": defaultTTL / 4} {
		t.Run(name, func(t *testing.T) {
			networkBubble(t, func(t *testing.T, m *miniredis.Miniredis, n *network) {
				const owner = "old/0b6d5a8e-52a0-4f0e-9a39-0c6d6f6b1a01"
				c := memClient(t, m)
				require.NoError(t, c.Set(t.Context(), "k", owner, time.Hour).Err())
				go func() { // ends with the test
					for {
						select {
						case <-time.After(every):
							c.Publish(t.Context(), "holdfast:{k}:lead:k", "20000 "+owner)
						case <-t.Context().Done():
							return
						}
					}
				}()
				campaign(t, newTestLocker(t, n.client(t)), 1, make(chan int, 1))
				time.Sleep(time.Minute)
				sent := n.costs(func() { time.Sleep(time.Minute) })
				require.LessOrEqual(t, sent["evalsha"], 70)
				require.LessOrEqual(t, sent["subscribe"], 7, "probes included")
			})
		})
	}
}

// The heartbeats of the same key's leader in another database do not hide that this one's is free.
func TestFollowerIgnoresOtherDatabases(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		leadOnce(t, newTestLocker(t, memClient(t, m, func(o *redis.Options) { o.DB = 1 })))
		k, leads := hold(t, memLocker(t, m), "k"), make(chan int, 1)
		campaign(t, memLocker(t, m), 1, leads)
		time.Sleep(2100 * time.Millisecond)
		require.NoError(t, k.Release())
		time.Sleep(time.Second)
		require.Len(t, leads, 1)
	})
}
