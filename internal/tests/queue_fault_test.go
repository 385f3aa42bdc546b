package tests

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/alicebob/miniredis/v2"
	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"

	. "github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/internal/faultproxy"
	"github.com/holdfast-go/holdfast/internal/redis/keyspace"
	"github.com/holdfast-go/holdfast/internal/redis/queue"
	"github.com/holdfast-go/holdfast/internal/redis/script"
	"github.com/holdfast-go/holdfast/internal/redistest"
	"github.com/holdfast-go/holdfast/lua"
)

// digestOf is what a server calls a script.
func digestOf(text string) string { return script.New(text).Digest().(string) }

// isWait matches the calls of waiters.
func isWait(cmd []string) bool {
	return len(cmd) > 2 && isScript(cmd) && (cmd[1] == digestOf(lua.Wait) || cmd[1] == digestOf(lua.Heartbeat))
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
		next := handOver(t, k, got, slack)
		held.Remove()
		held.Release()
		require.NoError(t, next.Release())
		cleanedUp(t, m)
	})
}

// A message that the server may not send, because the user of the releasing
// client may not, costs the time to the next call, no more.
func TestQueuePublishForbidden(t *testing.T) {
	s := parallelServer(t)
	k := hold(t, newTestLocker(t, aclUser(t, s, "~*", "&*", "+@all", "-publish")), "k")
	got := acquiring(t.Context(), newTestLocker(t, s.Client()), "k")
	queued(t, s.Admin(), "k", 1)
	passThrough(t, k, patience, got)
	nothingLeft(t, s)
}

// A subscription that is killed again and again costs nobody the lock, and
// is made anew.
func TestQueueSubscriberKilled(t *testing.T) {
	s := parallelServer(t)
	k := hold(t, newTestLocker(t, s.Client(), unsubscribed), "k")
	l := newTestLocker(t, s.Client())
	waiting := acquiringMany(t, s.Admin(), 10, "k", l)
	for range 3 {
		subscribedTo(t, s.Admin(), 1)
		require.NoError(t, s.Admin().ClientKillByFilter(t.Context(), "TYPE", "pubsub").Err())
	}
	subscribedTo(t, s.Admin(), 1)
	for _, got := range waiting {
		require.NoError(t, s.Admin().ClientKillByFilter(t.Context(), "TYPE", "pubsub").Err())
		k = handOver(t, k, got, patience)
	}
	require.NoError(t, k.Release())
	nothingLeft(t, s)
}

// A subscription from which nothing comes, without an error, costs the time to a
// call, and is given up after a few grants that were found without their messages.
func TestQueueFrozenSubscription(t *testing.T) {
	networkBubble(t, func(t *testing.T, m *miniredis.Miniredis, n *network) {
		l, other := newTestLocker(t, n.client(t)), memLocker(t, m)
		subscribes := func(cmd []string) bool { return faultproxy.Command("SUBSCRIBE")(cmd) && cmd[1] != rollChannel }
		frozen := n.onNext(subscribes, faultproxy.Hang())
		k := hold(t, other, "k")
		waiting := lineUp(t.Context(), 5, l, other) // the frozen Locker's between those of the other one, which must tell it
		require.Equal(t, 1, frozen.Fired())
		for i, got := range waiting {
			k = handOver(t, k, got, []time.Duration{queue.MaxHandOverTTL/3 + slack, slack}[i%2])
		}
		got := acquiring(t.Context(), l, "k")
		time.Sleep(time.Second)
		require.Equal(t, 2, n.CountMatch(subscribes), "another subscription")
		passThrough(t, k, slack, got)
		cleanedUp(t, m)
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
				acquire(t.Context(), l, "k").fails(t, ErrUnavailable, text)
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
						l := n.warmLocker(t, again)
						k := hold(t, memLocker(t, m), "k")
						failing := n.Inject(faultproxy.Rule{Match: isWait, Times: 1, Skip: skip, Do: do})
						quits := acquiring(t.Context(), l, "k", WithWait(400*time.Millisecond))
						stays := acquiring(t.Context(), l, "k")
						require.Error(t, (<-quits).err)
						time.Sleep(time.Duration(skip) * queue.MaxHandOverTTL / 3)
						require.Equal(t, 1, failing.Fired())
						next := handOver(t, k, stays, 2*queue.MaxHandOverTTL)
						requireOwner(t, m, next)
						require.NoError(t, next.Release())
						cleanedUp(t, m)
					})
				})
			}
		}
	}
}

// A server that hangs holds no waiter beyond its own limit, and
// what that leaves behind is cleaned up when it is back.
func TestQueueHangingServer(t *testing.T) {
	networkBubble(t, func(t *testing.T, m *miniredis.Miniredis, n *network) {
		k := hold(t, memLocker(t, m), "k")
		l := newTestLocker(t, n.client(t, retries(3)))
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		waiting := lineUp(ctx, 8, l)
		time.Sleep(time.Second)
		n.Hang()
		start := time.Now()
		acquire(ctx, l, "k", WithWait(200*time.Millisecond)).after(t, 200*time.Millisecond).fails(t, ErrUnavailable)
		cancel()
		allCancelled(t, waiting)
		require.Equal(t, 200*time.Millisecond+cleanupWait, time.Since(start))
		n.Heal()
		cleanedUp(t, m, "k")
		require.NoError(t, k.Release())
	})
}

// Waiters without a limit outlast a restart of the server that forgets everything,
// and all are served.
func TestQueueServerRestarts(t *testing.T) {
	redistest.Long(t)
	s := parallelServer(t)
	k := hold(t, newTestLocker(t, s.Client(), WithRenewEvery(100*time.Millisecond), WithGrace(0)), "k")
	waiting := acquiringMany(t, s.Admin(), 15, "k", newTestLocker(t, s.Client()), newTestLocker(t, s.Client()), newTestLocker(t, s.Client()))
	s.Kill()
	s.Restart()
	all := inAnyOrder(waiting)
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
// anybody else believes to have the lock for long, and all waiters are served.
func TestQueueFlushed(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		k := hold(t, memLocker(t, m, WithTTL(900*time.Millisecond)), "k")
		l := memLocker(t, m)
		served := make(chan error, 30)
		for range cap(served) {
			go func() { served <- l.Do(t.Context(), "k", noWork) }() // ends when it was served
		}
		time.Sleep(5 * time.Second)
		m.FlushAll()
		<-k.Context().Done()
		require.ErrorIs(t, k.Err(), ErrLost)
		for range cap(served) {
			require.NoError(t, <-served)
		}
		cleanedUp(t, m)
	})
}

// Each of what stands beside a lock may be missing, or be something else, in
// the middle of a wait: the waiter has a lock of its own or a clear error.
func TestQueueCompanionsGone(t *testing.T) {
	s := parallelServer(t)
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
		// Without a transaction, the waiter could create the key again between the two commands.
		key, tx := fmt.Sprintf(companion, i), a.TxPipeline()
		tx.Del(t.Context(), key)
		if strings.HasPrefix(companion, "{other") {
			tx.LPush(t.Context(), key, "something else")
		}
		_, err := tx.Exec(t.Context())
		require.NoError(t, err, companion)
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
		time.Sleep(2 * queue.MaxHandOverTTL)
		info := infoOf(t, l, "k")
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

// An attempt takes the lock, but its reply is lost. Meanwhile another call of the process has joined the queue.
func TestQueueWaiterFindsItsOwnLockBehindAnother(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		client, failures := memClient(t, m), make(chan error, 1)
		failures <- context.DeadlineExceeded
		client.AddHook(interceptor(func(ctx context.Context, cmd redis.Cmder, next redis.ProcessHook) error {
			err := next(ctx, cmd)
			if cmd.Name() == "set" && len(failures) > 0 {
				err = <-failures
				time.Sleep(2 * time.Second)
			}
			return err
		}))
		l := newTestLocker(t, client)
		first := acquiring(t.Context(), l, "k")
		time.Sleep(time.Second)
		second := acquiring(t.Context(), l, "k")
		require.NoError(t, granted(t, first, 3*time.Second).Release())
		require.NoError(t, granted(t, second, time.Second).Release())
	})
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

// A subscription for which the user has no permission is not tried again and again.
func TestQueueSubscribeForbidden(t *testing.T) {
	networkBubble(t, func(t *testing.T, m *miniredis.Miniredis, n *network) {
		refusal := n.Inject(faultproxy.Rule{
			Match: faultproxy.Command("SUBSCRIBE"),
			Do:    faultproxy.Refuse("NOPERM this user has no permissions to run the 'subscribe' command"),
		})
		k := hold(t, memLocker(t, m), "k")
		got := acquiring(t.Context(), newTestLocker(t, n.client(t)), "k")
		time.Sleep(10 * time.Second)
		require.Equal(t, 1, refusal.Fired())
		passThrough(t, k, queue.MaxHandOverTTL, got)
	})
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
//
// This test does not run in parallel: TryAcquire has five seconds for a dozen round trips, and other tests would starve it.
// TestRedirectLimitInAMigratingSlot covers stalled connections in virtual time.
func TestQueueReleaseInMovingSlot(t *testing.T) {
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
	for i, missing := range []string{"-time", "-zadd", "-zcard", "-zrange", "-zrank", "-zrem", "-zpopmin", "-zscore", "-hget", "-hset", "-hdel"} {
		t.Run(missing, func(t *testing.T) {
			if i > 1 {
				redistest.Long(t)
			}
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

// Heartbeats have told the waiter of the holder, but that was before its key expired on a full server.
func TestErrorOfAWaitIsAboutTheLatestEvent(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		releaseHeld(t, hold(t, memLocker(t, m), "k", WithMinHold(5*time.Second)))
		expiry := time.Now().Add(5 * time.Second)
		l := intercepted(t, m, func(ctx context.Context, cmd redis.Cmder, next redis.ProcessHook) error {
			if runs(cmd, lua.Wait) && !time.Now().Before(expiry) {
				return errors.New("OOM command not allowed when used memory > 'maxmemory'")
			}
			return next(ctx, cmd)
		})
		o := acquire(t.Context(), l, "k", WithWait(8*time.Second))
		require.ErrorIs(t, o.err, ErrUnavailable)
		require.ErrorContains(t, o.err, "OOM")
	})
}
