package holdfast

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/alicebob/miniredis/v2"
	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast/internal/faultproxy"
	"github.com/holdfast-go/holdfast/internal/queue"
	"github.com/holdfast-go/holdfast/internal/redistest"
	"github.com/holdfast-go/holdfast/internal/script"
	"github.com/holdfast-go/holdfast/lua"
)

// digestOf is what a server calls a script.
func digestOf(text string) string { return script.New(text).Digest().(string) }

// isWait matches the calls of those who wait.
func isWait(cmd []string) bool {
	return len(cmd) > 2 && faultproxy.Script()(cmd) && (cmd[1] == digestOf(lua.Wait) || cmd[1] == digestOf(lua.Heartbeat))
}

// nothingLeft waits until no key is left but some.
func nothingLeft(t *testing.T, s *redistest.Server, but ...string) {
	t.Helper()
	var keys []string
	redistest.Eventually(t, patience, fmt.Sprintf("no key is left but %q", but), func() bool {
		keys = s.Admin().Keys(context.Background(), "*").Val()
		return len(keys) == len(but)
	})
	require.ElementsMatch(t, but, keys)
}

// A message is all that a waiter needs: it has the lock although no call of it gets
// through.
func TestQueueByMessageAlone(t *testing.T) {
	networkBubble(t, func(t *testing.T, m *miniredis.Miniredis, n *network) {
		k := hold(t, memLocker(t, m), "k")
		got := acquiring(t.Context(), newTestLocker(t, n.client(t)), "k")
		time.Sleep(100 * time.Millisecond)
		held := n.Inject(faultproxy.Rule{Match: isWait, Do: faultproxy.HoldRequest()}) // one that is late would be too late
		time.Sleep(time.Second)
		require.Positive(t, held.Fired())
		require.NoError(t, k.Release())
		next := granted(t, got, slack)
		held.Remove()
		held.Release()
		require.NoError(t, next.Release())
		time.Sleep(10 * time.Second)
		require.Empty(t, m.Keys())
	})
}

// A message that the server may not send, because the user of the releasing
// client may not, costs the time to the next call, no more.
func TestQueuePublishForbidden(t *testing.T) {
	t.Parallel()
	s := redistest.Start(t)
	k := hold(t, newTestLocker(t, aclUser(t, s, "~*", "&*", "+@all", "-publish")), "k")
	got := acquiring(t.Context(), newTestLocker(t, s.Client()), "k")
	queued(t, s.Admin(), "k", 1)
	require.NoError(t, k.Release())
	require.NoError(t, granted(t, got, patience).Release())
	nothingLeft(t, s)
}

// A subscription that is killed again and again costs nobody the lock, and
// is made anew.
func TestQueueSubscriberKilled(t *testing.T) {
	t.Parallel()
	s := redistest.Start(t)
	k := hold(t, newTestLocker(t, s.Client(), unsubscribed), "k")
	l := newTestLocker(t, s.Client())
	var waiting []<-chan outcome
	for i := range 10 {
		waiting = append(waiting, acquiring(t.Context(), l, "k"))
		queued(t, s.Admin(), "k", int64(i+1))
	}
	for range 3 {
		subscribedTo(t, s.Admin(), 1)
		require.NoError(t, s.Admin().ClientKillByFilter(t.Context(), "TYPE", "pubsub").Err())
	}
	subscribedTo(t, s.Admin(), 1)
	for _, got := range waiting {
		require.NoError(t, s.Admin().ClientKillByFilter(t.Context(), "TYPE", "pubsub").Err())
		require.NoError(t, k.Release())
		k = granted(t, got, patience)
	}
	require.NoError(t, k.Release())
	nothingLeft(t, s)
}

// A subscription from which nothing comes, without an error, costs the time to a
// call, and is given up after a few grants that were found without their messages.
func TestQueueFrozenSubscription(t *testing.T) {
	networkBubble(t, func(t *testing.T, m *miniredis.Miniredis, n *network) {
		l, other := newTestLocker(t, n.client(t)), memLocker(t, m)
		subscribes := faultproxy.Command("SUBSCRIBE")
		frozen := n.Inject(faultproxy.Rule{Match: subscribes, Times: 1, Do: faultproxy.Hang()})
		k := hold(t, other, "k")
		var waiting []<-chan outcome
		for i := range 5 { // the frozen Locker's between those of the other one, which must tell it
			waiting = append(waiting, acquiring(t.Context(), []*Locker{l, other}[i%2], "k"))
			time.Sleep(time.Millisecond)
		}
		require.Equal(t, 1, frozen.Fired())
		for i, got := range waiting {
			require.NoError(t, k.Release())
			k = granted(t, got, []time.Duration{queue.MaxClaim/3 + slack, slack}[i%2])
		}
		got := acquiring(t.Context(), l, "k")
		time.Sleep(time.Second)
		require.Equal(t, 2, n.CountMatch(subscribes), "another subscription")
		require.NoError(t, k.Release())
		require.NoError(t, granted(t, got, slack).Release())
		time.Sleep(10 * time.Second)
		require.Empty(t, m.Keys())
	})
}

// Whatever error the server gives at whatever step, there is nothing left of the
// waiter soon after, and the lock is not kept from others.
func TestQueueErrorAtEachStep(t *testing.T) {
	const text = "NOPERM no right"
	for skip := range 3 {
		for _, do := range []faultproxy.Action{faultproxy.Refuse(text), faultproxy.RawInstead([]byte("-" + text + "\r\n"))} { // instead of running, or of the answer alone
			networkBubble(t, func(t *testing.T, m *miniredis.Miniredis, n *network) {
				l, other := newTestLocker(t, n.client(t, retries(-1))), memLocker(t, m)
				warm(t, l)
				k := hold(t, other, "k")
				failing := n.Inject(faultproxy.Rule{Match: isWait, Skip: skip, Do: do})
				_, err := l.Acquire(t.Context(), "k")
				require.ErrorIs(t, err, ErrUnavailable)
				require.ErrorContains(t, err, text)
				require.LessOrEqual(t, failing.Fired(), 2, "a heartbeat, and the waiter for itself")
				failing.Remove()
				time.Sleep(3 * time.Second)
				require.Equal(t, []string{"k"}, m.Keys())
				require.NoError(t, k.Release())
				require.NoError(t, hold(t, other, "k").Release())
			})
		}
	}
}

// Replies and requests of a waiter's calls that are lost, late or twice
// neither give the lock away nor leave a place behind.
func TestQueueCallsThatFail(t *testing.T) {
	for name, do := range map[string]faultproxy.Action{
		"reply lost":     faultproxy.HoldReply(),
		"closed":         faultproxy.DropReplyAndClose(),
		"cut":            faultproxy.Cut(),
		"twice":          faultproxy.Duplicate(),
		"late":           faultproxy.DelayRequest(700 * time.Millisecond),
		"passing answer": faultproxy.Refuse("LOADING Redis is loading"),
	} {
		for _, again := range []int{-1, 3} {
			for skip := range 3 {
				t.Run(fmt.Sprint(name, " retries ", again, " skip ", skip), func(t *testing.T) {
					networkBubble(t, func(t *testing.T, m *miniredis.Miniredis, n *network) {
						l := newTestLocker(t, n.client(t, retries(again)))
						warm(t, l)
						k := hold(t, memLocker(t, m), "k")
						failing := n.Inject(faultproxy.Rule{Match: isWait, Times: 1, Skip: skip, Do: do})
						quits := acquiring(t.Context(), l, "k", WithWait(400*time.Millisecond))
						stays := acquiring(t.Context(), l, "k")
						require.Error(t, (<-quits).err)
						time.Sleep(time.Duration(skip) * queue.MaxClaim / 3)
						require.Equal(t, 1, failing.Fired())
						require.NoError(t, k.Release())
						next := granted(t, stays, 2*queue.MaxClaim)
						requireOwner(t, m, next)
						require.NoError(t, next.Release())
						time.Sleep(10 * time.Second)
						require.Empty(t, m.Keys())
					})
				})
			}
		}
	}
}

// A server that hangs holds nobody in the queue beyond his own limit, and
// what he leaves behind is cleaned up when it is back.
func TestQueueHangingServer(t *testing.T) {
	networkBubble(t, func(t *testing.T, m *miniredis.Miniredis, n *network) {
		k := hold(t, memLocker(t, m), "k")
		l := newTestLocker(t, n.client(t, retries(3)))
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		var waiting []<-chan outcome
		for range 8 {
			waiting = append(waiting, acquiring(ctx, l, "k"))
		}
		time.Sleep(time.Second)
		n.Hang()
		start := time.Now()
		o := <-acquiring(ctx, l, "k", WithWait(200*time.Millisecond))
		require.Equal(t, 200*time.Millisecond, time.Since(start))
		require.ErrorIs(t, o.err, ErrUnavailable)
		require.NotErrorIs(t, o.err, context.DeadlineExceeded)
		cancel()
		for _, got := range waiting {
			require.ErrorIs(t, (<-got).err, context.Canceled)
		}
		require.Equal(t, 200*time.Millisecond, time.Since(start))
		n.Heal()
		time.Sleep(10 * time.Second)
		require.Equal(t, []string{"k"}, m.Keys())
		require.NoError(t, k.Release())
	})
}

// Waiters without a limit outlast a restart of the server that forgets everything,
// and all are served.
func TestQueueServerRestarts(t *testing.T) {
	t.Parallel()
	s := redistest.Start(t)
	k := hold(t, newTestLocker(t, s.Client(), WithRenewEvery(100*time.Millisecond)), "k")
	var waiting []<-chan outcome
	for i := range 3 {
		l := newTestLocker(t, s.Client())
		for range 5 {
			waiting = append(waiting, acquiring(t.Context(), l, "k"))
		}
		queued(t, s.Admin(), "k", int64(5*i+5))
	}
	s.Kill()
	s.Restart()
	all := make(chan outcome, len(waiting))
	for _, got := range waiting {
		go func() { all <- <-got }() // ends with the test's Acquires
	}
	for range waiting {
		next := granted(t, all, patience)
		require.Equal(t, next.Owner(), s.Admin().Get(t.Context(), "k").Val())
		require.NoError(t, next.Release())
	}
	<-k.Context().Done()
	require.ErrorIs(t, k.Err(), ErrLost)
	nothingLeft(t, s)
}

// A server that is flushed while many wait: the holder is told before
// anybody else believes that he has the lock for long, and all waiters are served.
func TestQueueFlushed(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		k := hold(t, memLocker(t, m, WithTTL(900*time.Millisecond)), "k")
		l := memLocker(t, m)
		served := make(chan error, 30)
		for range cap(served) {
			got := acquiring(t.Context(), l, "k")
			go func() { o := <-got; served <- errors.Join(o.err, o.k.Release()) }() // ends when it was served
		}
		time.Sleep(5 * time.Second)
		m.FlushAll()
		<-k.Context().Done()
		require.ErrorIs(t, k.Err(), ErrLost)
		for range cap(served) {
			require.NoError(t, <-served)
		}
		time.Sleep(10 * time.Second)
		require.Empty(t, m.Keys())
	})
}

// Each of what stands beside a lock may be missing, or be something else, in
// the middle of a wait: the waiter has a lock of its own or a clear error.
func TestQueueCompanionsGone(t *testing.T) {
	t.Parallel()
	s := redistest.Start(t)
	a, l := s.Admin(), newTestLocker(t, s.Client(), WithFencing())
	var waiting []<-chan outcome
	var locks []*Lock
	companions := []string{"{gone%d}:queue", "{gone%d}:waiters", "{gone%d}:fence", "{other%d}:queue", "{other%d}:waiters", "{other%d}:fence"}
	for i, companion := range companions {
		name, _, _ := strings.Cut(companion[1:], "%")
		key := fmt.Sprint(name, i)
		locks = append(locks, hold(t, newTestLocker(t, s.Client(), WithFencing()), key))
		waiting = append(waiting, acquiring(t.Context(), l, key))
		queued(t, a, key, 1)
	}
	for i, companion := range companions {
		require.NoError(t, a.Del(t.Context(), fmt.Sprintf(companion, i)).Err())
		if strings.HasPrefix(companion, "{other") {
			require.NoError(t, a.LPush(t.Context(), fmt.Sprintf(companion, i), "something else").Err())
		}
		require.NoError(t, locks[i].Release(), companion)
	}
	for i, got := range waiting {
		select {
		case o := <-got:
			if o.err != nil {
				require.Contains(t, locks[i].Key(), "other")
				require.ErrorIs(t, o.err, ErrUnavailable)
				break
			}
			require.Equal(t, o.k.Owner(), a.Get(t.Context(), locks[i].Key()).Val())
			require.Positive(t, o.k.Token())
			require.NoError(t, o.k.Release())
		case <-time.After(patience):
			t.Fatalf("%s: still waiting", companions[i])
		}
		absent(t, s, locks[i].Key())
	}
}

// A waiter keeps its place while the reply to its first call is missing.
func TestPlaceWithoutAReply(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		hold(t, memLocker(t, m), "k")
		l := intercepted(t, m, func(ctx context.Context, cmd redis.Cmder, next redis.ProcessHook) error {
			if err := next(ctx, cmd); err != nil || !runs(cmd, lua.Wait) {
				return err
			}
			<-ctx.Done()
			return ctx.Err()
		})
		acquiring(t.Context(), l, "k")
		time.Sleep(2 * queue.MaxClaim)
		info, err := l.Inspect(t.Context(), "k")
		require.NoError(t, err)
		require.Len(t, info.Waiters, 1)
	})
}

// Calls that hang do not keep a waiter from asking again.
func TestQueueHungCalls(t *testing.T) {
	networkBubble(t, func(t *testing.T, m *miniredis.Miniredis, n *network) {
		l := newTestLocker(t, n.client(t, func(o *redis.Options) { o.ReadTimeout = -1 }))
		warm(t, l)
		require.NoError(t, m.Set("k", "dead"))
		m.SetTTL("k", 2500*time.Millisecond)
		got := acquiring(t.Context(), l, "k")
		time.Sleep(time.Second)
		hung := n.Inject(faultproxy.Rule{Match: isWait, Times: 3, Do: faultproxy.HoldRequest()})
		k := granted(t, got, 15*time.Second)
		require.Equal(t, 3, hung.Fired())
		require.NoError(t, k.Release())
	})
}
