package holdfast

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/alicebob/miniredis/v2"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast/internal/faultproxy"
	"github.com/holdfast-go/holdfast/internal/redis/keyspace"
	"github.com/holdfast-go/holdfast/internal/redis/queue"
	"github.com/holdfast-go/holdfast/internal/redistest"
	"github.com/holdfast-go/holdfast/lua"
)

// A release whose reply is lost has handed the lock on, to a waiter of the same Locker that
// was not told: it asks.
func TestQueueReleaseReplyLost(t *testing.T) {
	for _, do := range []faultproxy.Action{faultproxy.HoldReply(), faultproxy.DropReplyAndClose()} {
		networkBubble(t, func(t *testing.T, m *miniredis.Miniredis, n *network) {
			l := newTestLocker(t, n.client(t, retries(-1)))
			k := hold(t, l, "k")
			got := acquiring(t.Context(), l, "k")
			time.Sleep(time.Second)
			lost := n.onNext(isRelease, do)
			require.NoError(t, k.Release(), "it was ours")
			require.Equal(t, 1, lost.Fired())
			require.NoError(t, granted(t, got, queue.MaxHandOverTTL).Release())
			cleanedUp(t, m)
		})
	}
}

// isRelease matches releases.
func isRelease(cmd []string) bool {
	return len(cmd) > 2 && isScript(cmd) && cmd[1] == digestOf(lua.Release)
}

// With no connection left for a subscription, and with a refusal that passes,
// waiters get the lock by their calls; and a subscription is made when it can be had.
func TestQueueSubscribeRefused(t *testing.T) {
	for _, text := range []string{"ERR max number of clients reached", "CLUSTERDOWN The cluster is down", "LOADING Redis is loading"} {
		networkBubble(t, func(t *testing.T, m *miniredis.Miniredis, n *network) {
			l, other := newTestLocker(t, n.client(t)), memLocker(t, m)
			refusal := n.onNext(faultproxy.Command("SUBSCRIBE"), faultproxy.Refuse(text))
			k := hold(t, other, "k")
			got := acquiring(t.Context(), l, "k")
			synctest.Wait()
			require.Equal(t, 1, refusal.Fired())
			k = handOver(t, k, got, queue.MaxHandOverTTL)
			got = acquiring(t.Context(), l, "k")
			time.Sleep(2 * time.Second)
			passThrough(t, k, slack, got) // by a message
		})
	}
}

// What is left of the least time may be shorter than the time between two calls.
func TestQueueMinHoldShort(t *testing.T) {
	for _, left := range []time.Duration{time.Millisecond, 20 * time.Millisecond, 200 * time.Millisecond, 600 * time.Millisecond} {
		bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
			l, other := memLocker(t, m, WithMinHold(5*time.Second)), memLocker(t, m)
			k := hold(t, l, "k")
			got := acquiring(t.Context(), other, "k")
			time.Sleep(5*time.Second - left)
			passThrough(t, k, left+slack, got)
		})
	}
}

// In a slot that is moving, and stays so, locks are taken and given back all the
// same, also one with a description: that needs a second key, which such a slot refuses.
func TestQueueReleaseInMovingSlot(t *testing.T) {
	t.Parallel()
	set := redistest.StartCluster(t, 2)
	l := newTestLocker(t, set.Client(), WithTTL(20*time.Second))
	slot := keyspace.Slot("k")
	home := set.SlotOwner(slot)
	before := hold(t, l, "{k}before")
	set.BeginMove(slot, 1-home)
	require.NoError(t, before.Release())
	require.NoError(t, hold(t, l, "{k}during").Release())
	described := tryAcquire(t.Context(), l, "{k}described", WithInspect()).lock(t) // a description is not worth a lock
	require.NoError(t, described.Release())
}

// Without one of the rights for waiting, a waiter gets the lock all the same, or
// is told at once what is missing; and the server is not kept busy.
func TestQueueMissingRights(t *testing.T) {
	t.Parallel()
	for _, missing := range []string{"-time", "-zadd", "-zcard", "-zrange", "-zrank", "-zrem", "-zpopmin", "-zscore", "-hget", "-hset", "-hdel"} {
		t.Run(missing, func(t *testing.T) {
			s := parallelServer(t)
			dead := newTestLocker(t, s.Client(), WithPrefix("locks:"))
			k := hold(t, dead, "k", WithoutRenewal())
			deadWaiters(t, dead, "locks:k", 2, queue.Entry{HandOverTTL: time.Second})
			require.NoError(t, s.Admin().PExpire(t.Context(), "locks:k", 100*time.Millisecond).Err())
			c := aclUser(t, s, append(slices.Clone(documentedRights), missing)...)
			l := newTestLocker(t, c, WithPrefix("locks:"), WithTTL(2*time.Second))
			o := <-acquiring(t.Context(), l, "k", WithWait(patience), WithMaxWaiters(10))
			if o.err != nil {
				requireError(t, o.err, ErrUnavailable, "NOPERM")
			} else if err := o.k.Release(); err != nil {
				require.ErrorContains(t, err, "NOPERM")
			}
			_ = k.Release()
			absent(t, s, "locks:k")
		})
	}
}
