package clients

import (
	"context"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/internal/faultproxy"
	"github.com/holdfast-go/holdfast/internal/redis/keyspace"
	"github.com/holdfast-go/holdfast/internal/redistest"
)

func TestAllPairsExcludeAndWakeEachOther(t *testing.T) {
	redistest.Long(t)
	t.Parallel()
	all := map[string]opener{"go-redis": onGoRedis, "rueidis": onRueidis, "valkey": onValkey, "redigo": onRedigo}
	server := redistest.Start(t)
	for first, openHolder := range all {
		for second, openWaiter := range all {
			t.Run(first+" "+second, func(t *testing.T) {
				proxy := faultproxy.New(t, server.Addr())
				holder, waiter := openHolder.locker(t, at(server.Addr()), holdfast.WithFencing()), openWaiter.locker(t, at(proxy.Addr()), holdfast.WithFencing())
				woken := false
				for try := 0; try < 3 && !woken; try++ { // a slow machine can make a message too old to be believed
					woken = handOver(t, holder, waiter, proxy)
				}
				require.True(t, woken, "the waiter had to ask")
			})
		}
	}
}

// handOver passes a lock on, and reports whether the waiter got it without asking again.
func handOver(t *testing.T, holder, waiter *holdfast.Locker, waiters *faultproxy.Proxy) bool {
	k := hold(t, holder, t.Name())
	_, err := waiter.TryAcquire(t.Context(), t.Name(), holdfast.Shared())
	require.ErrorIs(t, err, holdfast.ErrNotAcquired)
	waiters.ResetLog()
	got := make(chan *holdfast.Lock, 1)
	go func() {
		next, _ := waiter.Acquire(t.Context(), t.Name())
		got <- next
	}()
	namesWaiters := func(cmd []string) bool {
		return slices.ContainsFunc(cmd, func(arg string) bool { return strings.HasSuffix(arg, ":waiters") })
	}
	redistest.Eventually(t, patience, "the waiter has a place, and has sent a heartbeat", func() bool { return waiters.CountMatch(namesWaiters) >= 4 })
	waiters.ResetLog()
	require.NoError(t, k.Release())
	next := <-got
	asked := waiters.CountMatch(namesWaiters)
	require.Greater(t, next.Token(), k.Token())
	require.NoError(t, next.Release())
	return asked == 0
}

func TestLostReplies(t *testing.T) {
	eachAdapter(t, func(t *testing.T, open opener) {
		server := redistest.Start(t)
		proxy := faultproxy.New(t, server.Addr())
		l := open.locker(t, at(proxy.Addr()))
		require.NoError(t, l.Do(t.Context(), "warm", noWork))
		for name, fault := range map[string]faultproxy.Action{
			"closed": faultproxy.DropReplyAndClose(), "held back": faultproxy.HoldReply(), "cut": faultproxy.Cut(), "hung": faultproxy.Hang(),
		} {
			acquisition := proxy.Inject(faultproxy.Rule{Match: faultproxy.Command("SET"), Times: 1, Do: fault})
			k := hold(t, l, name)
			require.Equal(t, 1, acquisition.Fired(), name)
			require.Equal(t, k.Owner(), server.Admin().Get(t.Context(), name).Val())

			isRelease := func(cmd []string) bool { return slices.Contains(cmd, k.Owner()) }
			release := proxy.Inject(faultproxy.Rule{Match: isRelease, Times: 1, Do: fault})
			require.NotErrorIs(t, k.Release(), holdfast.ErrLost, name)
			require.Equal(t, 1, release.Fired(), name)
			redistest.Eventually(t, patience, "the key is gone", func() bool { return server.Admin().Exists(t.Context(), name).Val() == 0 })
		}
	})
}

// The server never replies, so only the cancellation can end the call before its limit, which would say so.
func TestCancellationInterruptsACommand(t *testing.T) {
	eachAdapter(t, func(t *testing.T, open opener) {
		proxy := faultproxy.New(t, redistest.Start(t).Addr())
		l := open.locker(t, at(proxy.Addr()))
		require.NoError(t, l.Do(t.Context(), "warm", noWork))
		held := proxy.Inject(faultproxy.Rule{Match: faultproxy.Command("SET"), Do: faultproxy.HoldRequest()})
		ctx, cancel := context.WithCancel(t.Context())
		go func() {
			_ = held.WaitTimeout(patience)
			cancel()
		}()
		_, err := l.TryAcquire(ctx, "k")
		require.ErrorContains(t, err, "interrupted")
	})
}

// keepsLocks lets a primary lose some writes, and checks that next gets them and has a grace period.
func keepsLocks(t *testing.T, open opener, to target, next *redistest.Server, loseWrites func() (change func())) {
	l := open.locker(t, to, holdfast.WithGrace(time.Minute), holdfast.WithFencing())
	released := hold(t, l, "released")
	change := loseWrites()
	require.NoError(t, released.Release())
	k, place := hold(t, l, "k"), hold(t, l, "limit", holdfast.WithLimit(2))
	change()
	redistest.Eventually(t, patience, "the new primary has what the old one had", func() bool {
		admin, ctx := next.Admin(), t.Context()
		return admin.Get(ctx, "k").Val() == k.Owner() && admin.Exists(ctx, "limit").Val() == 1 && admin.Exists(ctx, "released").Val() == 0
	})
	require.True(t, inGrace(l.Do(t.Context(), "released", noWork, holdfast.WithWait(time.Second))))
	require.NoError(t, k.Release())
	require.NoError(t, place.Release())
}

// stopReplication waits until a replica has the first lock of keepsLocks, and keeps all later writes from it.
func stopReplication(t *testing.T, primary, replica *redistest.Server) {
	redistest.Eventually(t, patience, "the replica has the lock", func() bool {
		return len(replica.Admin().Keys(t.Context(), "released").Val()) > 0
	})
	require.NoError(t, replica.Admin().ConfigSet(t.Context(), "masterauth", "wrong").Err())
	require.NoError(t, replica.Admin().ConfigSet(t.Context(), "masteruser", "nobody").Err())
	require.NoError(t, primary.Admin().ClientKillByFilter(t.Context(), "TYPE", "replica").Err())
}

func TestRestartAsTheUserOfTheManual(t *testing.T) {
	eachAdapter(t, func(t *testing.T, open opener) {
		manual, err := os.ReadFile("../../../../docs/hosting.md")
		require.NoError(t, err)
		rules := regexp.MustCompile(`(?m)^ACL SETUSER (locks .*)$`).FindSubmatch(manual)[1]
		server := redistest.Start(t, redistest.WithConfig("user", string(rules)+" ~*"))
		keepsLocks(t, open, target{addrs: []string{server.Addr()}, user: "locks", password: "password"}, server, func() func() { return server.Restart })
	})
}

func TestSentinelAfterACrash(t *testing.T) {
	eachAdapter(t, func(t *testing.T, open opener) {
		set := redistest.StartSentinel(t)
		keepsLocks(t, open, sentinelsOf(set), set.Replica, func() func() {
			stopReplication(t, set.Primary, set.Replica)
			return func() {
				set.Primary.Kill()
				set.WaitFailover(patience)
			}
		})
	})
}

// The old primary goes on replying for seconds.
func TestPlannedFailover(t *testing.T) {
	eachAdapter(t, func(t *testing.T, open opener) {
		set := redistest.StartSentinel(t)
		k := hold(t, open.locker(t, sentinelsOf(set), holdfast.WithGrace(time.Minute)), "k")
		set.BeginFailover()
		redistest.Eventually(t, patience, "the Locker has switched", func() bool {
			return set.Replica.Admin().HGet(t.Context(), "holdfast:primary", "kept").Val() == "1"
		})
		require.NoError(t, k.Release())
	})
}

func TestClusterFailover(t *testing.T) {
	redistest.Long(t)
	t.Parallel()
	for name, fail := range map[string]func(*redistest.Server){"killed": (*redistest.Server).Kill, "frozen": (*redistest.Server).Stop} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			set := redistest.StartCluster(t, 1)
			replica := set.AddReplica(0)
			keepsLocks(t, onRueidis, at(replica.Addr()), replica, func() func() {
				stopReplication(t, set.Nodes[0], replica)
				return func() {
					fail(set.Nodes[0])
					require.NoError(t, replica.Admin().Do(t.Context(), "cluster", "failover", "takeover").Err())
				}
			})
		})
	}
}

func TestMovingSlotWithReplicas(t *testing.T) {
	redistest.Long(t)
	t.Parallel()
	set := redistest.StartCluster(t, 2)
	set.AddReplica(0)
	set.AddReplica(1)
	l := opener(onRueidis).locker(t, at(set.Nodes[0].Addr()), holdfast.WithReplicas(1, 20*time.Second), holdfast.WithAcknowledgedRenewals())
	plain := opener(onRueidis).locker(t, at(set.Nodes[0].Addr()))
	slot := keyspace.Slot("b")
	to := 1 - set.SlotOwner(slot)
	locks := []*holdfast.Lock{hold(t, l, "b"), hold(t, plain, "{b}plain")}
	for step, move := range []func(slot, to int){set.BeginMove, set.MoveKeys, set.FinishMove} {
		move(slot, to)
		locks = append(locks, hold(t, l, fmt.Sprint("{b}", step)), hold(t, plain, fmt.Sprint("{b}plain", step)))
		for _, k := range locks {
			require.NoError(t, k.Extend(t.Context(), 2*time.Hour), "step %d", step)
		}
	}
	listed := 0
	for _, err := range plain.List(t.Context(), "*") {
		require.NoError(t, err)
		listed++
	}
	require.Len(t, locks, listed)
	for _, k := range locks {
		require.NoError(t, k.Release())
	}
}

// An adapter may also say READONLY by itself. The lock has been written by then, and may have reached the new primary.
func TestDemotionBeforeWaitLeavesNoLock(t *testing.T) {
	eachAdapter(t, func(t *testing.T, open opener) {
		server := redistest.Start(t)
		proxy := faultproxy.New(t, server.Addr())
		proxy.Inject(faultproxy.Rule{Match: faultproxy.Command("WAIT"), Do: faultproxy.Refuse("READONLY it is a replica now")})
		_, err := open.locker(t, at(proxy.Addr())).TryAcquire(t.Context(), "k", holdfast.WithReplicas(1, time.Second))
		require.ErrorContains(t, err, "READONLY")
		redistest.Eventually(t, patience, "the key is gone", func() bool { return server.Admin().Exists(t.Context(), "k").Val() == 0 })
	})
}
