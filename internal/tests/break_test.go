package tests

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/alicebob/miniredis/v2"
	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"

	. "github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/internal/faultproxy"
	"github.com/holdfast-go/holdfast/internal/redis/keyspace"
	"github.com/holdfast-go/holdfast/internal/redistest"
)

// Break gives a lock to the first waiter, also in the same process, and its holder
// hears of it at once, or when it begins to listen, long before its next renewal. Another one's lock
// is not touched.
func TestBreak(t *testing.T) {
	for _, c := range []struct {
		held  time.Duration
		hears time.Duration // within which, after the break
		opts  []Option
	}{
		{0, 2 * subscribeAfter, nil}, // it does not listen yet
		{time.Minute, slack, nil},
		{time.Minute, slack, []Option{WithoutRenewal(), WithMaxHold(time.Hour)}},
	} {
		bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
			holder, operator := memLocker(t, m, WithHolder("stuck"), WithTTL(time.Hour)), memLocker(t, m, WithTTL(time.Hour))
			k := hold(t, holder, "k", c.opts...)
			require.ErrorIs(t, operator.Break(t.Context(), "k", "stuck"), ErrNotHeld)
			require.ErrorIs(t, operator.Break(t.Context(), "k", k.Owner()+"x"), ErrNotHeld)
			require.NoError(t, k.Err())
			next := acquiring(t.Context(), operator, "k")
			synctest.Sleep(c.held)
			start := time.Now()
			require.NoError(t, operator.Break(t.Context(), "k", k.Owner()))
			require.LessOrEqual(t, ends(k).Sub(start), c.hears)
			if c.held > 0 {
				lostBecause(t, k, LostBroken)
			}
			require.ErrorIs(t, k.Err(), ErrLost)
			require.ErrorIs(t, k.Release(), ErrLost)
			got := granted(t, next, slack)
			require.NoError(t, got.Err())
			require.ErrorIs(t, operator.Break(t.Context(), "k", k.Owner()), ErrNotHeld)
			require.NoError(t, got.Release())
			time.Sleep(time.Minute)
			require.Empty(t, m.PubSubChannels(""), "nobody listens")
			require.ErrorIs(t, operator.Break(t.Context(), "k", ""), ErrInvalid)
			require.ErrorIs(t, operator.Break(t.Context(), "free", k.Owner()), ErrNotHeld)
		})
	}
}

// To ask whether a lock is still ours, as everybody may make us by a message, does not end it: also
// not one that an operator has made to stay.
func TestAskedWhetherHeld(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		client := memClient(t, m)
		l := newTestLocker(t, client)
		k := hold(t, l, "k")
		require.NoError(t, client.Persist(t.Context(), "k").Err())
		time.Sleep(2 * subscribeAfter)
		require.Len(t, channels(client), 1)
		require.Equal(t, 1, m.Publish(channels(client)[0], "-1 0 "+k.Owner()))
		time.Sleep(time.Second)
		require.True(t, m.Exists("k"))
		releaseHeld(t, k)
	})
}

// A Break whose answer is lost may have broken the lock, and a second one finds it broken: the holder is told
// all the same, and does not work on until its next renewal.
func TestBreakWithoutAnswer(t *testing.T) {
	networkBubble(t, func(t *testing.T, m *miniredis.Miniredis, n *network) {
		k := hold(t, memLocker(t, m), "k", WithTTL(time.Hour))
		time.Sleep(time.Minute)
		n.onNext(releases(k), faultproxy.DropReplyAndClose())
		operator, start := newTestLocker(t, n.client(t)), time.Now()
		require.ErrorIs(t, operator.Break(t.Context(), "k", k.Owner()), ErrUnavailable)
		require.LessOrEqual(t, ends(k).Sub(start), time.Second)
		lostBecause(t, k, LostBroken)
	})
}

// releases matches the scripts that give up k.
func releases(k *Lock) func(cmd []string) bool {
	return func(cmd []string) bool {
		return isRelease(cmd) && slices.Contains(cmd, k.Owner())
	}
}

// On a Cluster only the master of a key is asked about its lock; and when one breaks it, a master that
// hangs keeps nobody from hearing.
func TestBreakWhileAnotherMasterHangs(t *testing.T) {
	t.Parallel()
	redistest.NeedVersion(t, 7, 0) // for sharded channels: plain ones may be those of the master that hangs
	set := startPartial(t)
	at := set.SlotOwner(keyspace.Slot("k"))
	others := []*redistest.Server{set.Nodes[(at+1)%3], set.Nodes[(at+2)%3]}
	k := hold(t, newTestLocker(t, set.Client()), "k", WithTTL(time.Hour))
	redistest.Eventually(t, patience, "the holder listens", func() bool {
		return len(channels(set.Nodes[at].Admin())) == 1
	})
	operator := newTestLocker(t, set.Client())
	require.NoError(t, hold(t, operator, "{k}:first").Release(), "its client knows the cluster")
	for range 20 {
		infoOf(t, operator, "k")
	}
	for _, n := range others {
		require.Zero(t, n.CommandStats()["time"])
	}
	others[0].Stop()
	done := inBackground(func() error { return operator.Break(t.Context(), "k", k.Owner()) }) // ends with its limit
	select {
	case <-k.Context().Done():
	case <-time.After(patience):
		t.Error("the holder was not told")
	}
	others[0].Cont()
	require.NoError(t, <-done)
	lostBecause(t, k, LostBroken)
}

// A waiter keeps its place, whatever an operator says; and an operator may break a lock of its own.
func TestBreakLeavesWaiters(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		l, operator := memLocker(t, m), memLocker(t, m)
		k := hold(t, operator, "k")
		next := inAnyOrder(lineUp(t.Context(), 2, l))
		info := infoOf(t, operator, "k")
		require.Len(t, info.Waiters, 2)
		require.ErrorIs(t, operator.Break(t.Context(), "k", info.Waiters[0].Owner), ErrNotHeld)
		require.NoError(t, k.Release())
		for _, w := range info.Waiters {
			got := granted(t, next, slack)
			require.Equal(t, w.Owner, got.Owner())
			require.NoError(t, got.Release())
		}
		own := hold(t, operator, "own")
		require.NoError(t, operator.Break(t.Context(), "own", own.Owner()))
		<-own.Context().Done()
	})
}

// After a failover the client's pool leads to the old primary, which knows nothing of the place.
func TestBreakAPlaceThatInspectDoesNotSee(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		k, old := hold(t, memLocker(t, m), "k", WithLimit(2)), servers(t, 1)[0].client(t)
		operator := intercepted(t, m, func(ctx context.Context, cmd redis.Cmder, next redis.ProcessHook) error {
			if cmd.Name() == "getrange" {
				return old.Process(ctx, cmd)
			}
			return next(ctx, cmd)
		})
		require.ErrorIs(t, operator.Break(t.Context(), "k", "other/1"), ErrNotHeld)
		require.NoError(t, operator.Break(t.Context(), "k", k.Owner()))
		require.Empty(t, m.Keys())
	})
}

// A process with a stable name that was killed frees, when it is back, what it has left, and
// nothing of others; while it lives nobody else does.
func TestReleaseHolder(t *testing.T) {
	networkBubble(t, func(t *testing.T, m *miniredis.Miniredis, n *network) {
		pod := func(client redis.UniversalClient) *Locker {
			return newTestLocker(t, client, WithHolder("pod-0"), WithTTL(time.Hour))
		}
		other := memLocker(t, m, WithHolder("pod-10"))
		kept := hold(t, other, "other")
		first := pod(n.client(t))
		requireFrees(t, 0, first.ReleaseHolder, "pod-0")
		held(t, first, 3)
		time.Sleep(time.Minute)
		_, err := memLocker(t, m, WithHolder("pod-0")).ReleaseHolder(t.Context(), "pod-0")
		requireError(t, err, ErrNotAcquired, "in use")
		require.True(t, m.Exists("k0"))

		n.Down() // it is killed
		start, second := time.Now(), pod(memClient(t, m))
		requireFrees(t, 3, second.ReleaseHolder, "pod-0")
		require.LessOrEqual(t, time.Since(start), holderTTL+slack, "and not after an hour")
		require.NoError(t, kept.Err())

		held(t, second, 3)
		requireFrees(t, 3, other.BreakHolder, "pod-0")
		requireFrees(t, 0, other.BreakHolder, "pod-10") // its own
		require.NoError(t, kept.Err())
	})
}

// requireFrees asserts that ReleaseHolder or BreakHolder frees so many locks of a holder.
func requireFrees(t *testing.T, want int, free func(context.Context, string) (int, error), holder string) {
	t.Helper()
	freed, err := free(t.Context(), holder)
	require.NoError(t, err)
	require.Equal(t, want, freed)
}

// Locks of the Locker that breaks those of its own name stay, also one whose grant is on its way:
// else two would believe to have it.
func TestBreakHolderWhileAcquiring(t *testing.T) {
	networkBubble(t, func(t *testing.T, m *miniredis.Miniredis, n *network) {
		client, late := n.client(t), make(chan struct{})
		l := newTestLocker(t, client, WithHolder("pod"))
		require.NoError(t, hold(t, l, "first").Release())
		left := hold(t, memLocker(t, m, WithHolder("pod")), "left")
		client.AddHook(redistest.Hook(func(cmds []redis.Cmder, send func() error) error {
			err := send()
			if cmds[0].Name() == "set" && cmds[0].Args()[1] == "k" {
				<-late
			}
			return err
		}))
		got := acquiring(t.Context(), l, "k")
		synctest.Wait()
		requireFrees(t, 1, l.BreakHolder, "pod")
		close(late)
		k := granted(t, got, patience)
		requireOwner(t, m, k)
		require.NoError(t, k.Release())
		require.ErrorIs(t, left.Release(), ErrLost)
	})
}

// Several goroutines of one process may take its name at once.
func TestReleaseHolderAtOnce(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		l := memLocker(t, m, WithHolder("pod"))
		together(4, func(int) {
			requireFrees(t, 0, l.ReleaseHolder, "pod")
		})
	})
}

// What the former process has released, or left to another, is not its own any more: a key that stays for
// WithMinHold keeps the job from a second run, and a detached lock is kept for Attach.
func TestReleaseHolderLeavesWhatWasGivenUp(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		before := memLocker(t, m, WithHolder("pod"))
		require.NoError(t, hold(t, before, "tick", WithMinHold(time.Hour)).Release())
		left := hold(t, before, "left")
		require.NoError(t, left.Detach())
		hold(t, before, "held")
		l := memLocker(t, m, WithHolder("pod"))
		requireFrees(t, 1, l.ReleaseHolder, "pod")
		tryAcquire(t.Context(), l, "tick").fails(t, ErrNotAcquired)
		k := attach(t.Context(), l, "left", left.Owner()).lock(t)
		require.NoError(t, k.Release())
	})
}

// A name stays in use until Close, also when the server has forgotten it.
func TestHolderIsRegained(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		l := memLocker(t, m, WithHolder("pod"))
		requireFrees(t, 0, l.ReleaseHolder, "pod")
		for range 2 {
			m.FlushAll()
			time.Sleep(holderTTL)
			require.Equal(t, []string{holderKey + "pod"}, m.Keys())
		}
		require.NoError(t, l.Close())
		require.Empty(t, m.Keys())
		synctest.Wait()
		require.Empty(t, lockerGoroutines())
	})
}

// Its own name is no lock of anybody's, may be taken again, and is free after Close.
func TestReleaseHolderAgain(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		l := memLocker(t, m, WithHolder("job"))
		for range 2 {
			requireFrees(t, 0, l.ReleaseHolder, "job")
		}
		for range l.List(t.Context(), "*job*") { //nolint:errcheck // The test does not check the iterator's errors.
			t.Error("the name is no lock of anybody's")
		}
		require.NoError(t, l.Close())
		require.Empty(t, m.Keys())

		other := memLocker(t, m)
		for _, name := range []string{"", "a/b"} {
			_, err := other.ReleaseHolder(t.Context(), name)
			require.ErrorIs(t, err, ErrInvalid)
		}
		_, err := other.ReleaseHolder(cancelledAfter(t, 0), "x")
		require.ErrorIs(t, err, context.Canceled)
	})
}

// A successor with the same name frees nothing while a holder has its margin.
func TestCloseKeepsTheNameForTheMargin(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		l := memLocker(t, m, WithHolder("pod"), WithTTL(time.Minute), WithMargin(20*time.Second))
		requireFrees(t, 0, l.ReleaseHolder, "pod")
		hold(t, l, "k")
		require.ErrorContains(t, l.Close(), "has not released")
		_, err := memLocker(t, m, WithHolder("pod")).ReleaseHolder(t.Context(), "pod")
		require.ErrorIs(t, err, ErrNotAcquired)
		require.True(t, m.Exists("k"))
	})
}
