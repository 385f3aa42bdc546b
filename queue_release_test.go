package holdfast

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/alicebob/miniredis/v2"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast/internal/faultproxy"
	"github.com/holdfast-go/holdfast/internal/keyspace"
	"github.com/holdfast-go/holdfast/internal/queue"
	"github.com/holdfast-go/holdfast/internal/redistest"
	"github.com/holdfast-go/holdfast/lua"
)

// A release whose reply is lost has handed the lock on, to one of the same Locker, whom
// nobody told: he asks.
func TestQueueReleaseReplyLost(t *testing.T) {
	for _, do := range []faultproxy.Action{faultproxy.HoldReply(), faultproxy.DropReplyAndClose()} {
		networkBubble(t, func(t *testing.T, m *miniredis.Miniredis, n *network) {
			l := newTestLocker(t, n.client(t, retries(-1)))
			k := hold(t, l, "k")
			got := acquiring(t.Context(), l, "k")
			time.Sleep(time.Second)
			lost := n.Inject(faultproxy.Rule{Match: isRelease, Times: 1, Do: do})
			require.NoError(t, k.Release(), "it was ours")
			require.Equal(t, 1, lost.Fired())
			require.NoError(t, granted(t, got, queue.MaxClaim).Release())
			time.Sleep(10 * time.Second)
			require.Empty(t, m.Keys())
		})
	}
}

// isRelease matches releases.
func isRelease(cmd []string) bool {
	return len(cmd) > 2 && faultproxy.Script()(cmd) && cmd[1] == digestOf(lua.Release)
}

// With no connection left for a subscription, and with a refusal that passes,
// waiters get the lock by their calls; and a subscription is made when it can be had.
func TestQueueSubscribeRefused(t *testing.T) {
	for _, text := range []string{"ERR max number of clients reached", "CLUSTERDOWN The cluster is down", "LOADING Redis is loading"} {
		networkBubble(t, func(t *testing.T, m *miniredis.Miniredis, n *network) {
			l, other := newTestLocker(t, n.client(t)), memLocker(t, m)
			refusal := n.Inject(faultproxy.Rule{Match: faultproxy.Command("SUBSCRIBE"), Times: 1, Do: faultproxy.Refuse(text)})
			k := hold(t, other, "k")
			got := acquiring(t.Context(), l, "k")
			synctest.Wait()
			require.Equal(t, 1, refusal.Fired())
			require.NoError(t, k.Release())
			k = granted(t, got, queue.MaxClaim)
			got = acquiring(t.Context(), l, "k")
			time.Sleep(2 * time.Second)
			require.NoError(t, k.Release())
			require.NoError(t, granted(t, got, slack).Release(), "by a message")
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
			require.NoError(t, k.Release())
			start := time.Now()
			require.NoError(t, granted(t, got, time.Minute).Release())
			require.LessOrEqual(t, time.Since(start), left+2*5*time.Millisecond, "%v were left", left)
		})
	}
}

// In a slot that is moving, and stays so, locks are taken and given back all the
// same.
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
	described, err := l.TryAcquire(t.Context(), "{k}described", WithInspect())
	require.NoError(t, err, "a description is not worth a lock")
	require.NoError(t, described.Release())
}

// Without one of the rights for waiting, who waits gets the lock all the same, or
// is told at once what is missing; and the server is not kept busy.
func TestQueueMissingRights(t *testing.T) {
	t.Parallel()
	for _, missing := range []string{"-time", "-zadd", "-zcard", "-zrange", "-zrank", "-zrem", "-zpopmin", "-zscore", "-hget", "-hset", "-hdel"} {
		t.Run(missing, func(t *testing.T) {
			t.Parallel()
			s := redistest.Start(t)
			dead := newTestLocker(t, s.Client(), WithPrefix("locks:"))
			k := hold(t, dead, "k", WithoutRenewal())
			deadWaiters(t, dead, "locks:k", 2, queue.Entry{Claim: time.Second})
			require.NoError(t, s.Admin().PExpire(t.Context(), "locks:k", 100*time.Millisecond).Err())
			c := aclUser(t, s, append(append([]string(nil), documentedRights...), missing)...)
			l := newTestLocker(t, c, WithPrefix("locks:"), WithTTL(2*time.Second))
			o := <-acquiring(t.Context(), l, "k", WithWait(patience), WithMaxWaiters(10))
			if o.err != nil {
				require.ErrorIs(t, o.err, ErrUnavailable)
				require.ErrorContains(t, o.err, "NOPERM")
			} else if err := o.k.Release(); err != nil {
				require.ErrorContains(t, err, "NOPERM")
			}
			_ = k.Release()
			absent(t, s, "locks:k")
		})
	}
}
