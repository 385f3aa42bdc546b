package holdfast

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/alicebob/miniredis/v2"
	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast/internal/faultproxy"
	"github.com/holdfast-go/holdfast/internal/keyspace"
	"github.com/holdfast-go/holdfast/internal/redistest"
)

// impatient is a client that soon gives up a reply and sends the command again.
func impatient(o *redis.Options) { o.ReadTimeout = 200 * time.Millisecond }

// renewed waits until all locks have been renewed by calls that began after this one.
func renewed(t *testing.T, locks ...*Lock) {
	t.Helper()
	for range 2 { // the first may have been under way
		before := make([]time.Time, len(locks))
		for i, k := range locks {
			before[i] = k.ValidUntil()
		}
		for i, k := range locks {
			redistest.Eventually(t, patience, "a renewal of "+k.Key(), func() bool { return k.ValidUntil().After(before[i]) })
			require.NoError(t, k.Err())
		}
	}
}

// A plain client may talk to a server in cluster mode, or to a proxy over several:
// keys that may not share a script are renewed one by one.
func TestPlainClientOnClusterServer(t *testing.T) {
	t.Parallel()
	set := redistest.StartCluster(t, 1)
	l := newTestLocker(t, set.Nodes[0].Client(), WithTTL(time.Hour), WithRenewEvery(50*time.Millisecond))
	renewed(t, mustAcquire(t, l, "a"), mustAcquire(t, l, "b"), mustAcquire(t, l, "c"))
}

// One key of a batch whose rights are gone does not cost the others.
func TestOneBadKeyOfABatch(t *testing.T) {
	t.Parallel()
	s := redistest.Start(t)
	l := newTestLocker(t, aclUser(t, s, "~a:*", "~{a:*", "~b:*", "~{b:*", "+@all"), WithRenewEvery(50*time.Millisecond))
	good, bad := mustAcquire(t, l, "a:1", WithTTL(time.Hour)), mustAcquire(t, l, "b:1", WithTTL(time.Second))
	require.NoError(t, s.Admin().Do(t.Context(), "ACL", "SETUSER", "app", "resetkeys", "~a:*", "~{a:*").Err())
	renewed(t, good)
	<-bad.Context().Done()
	renewed(t, good)
	require.NoError(t, good.Release())
}

// hungShard runs fn with Lockers on clients of several servers, of which the first is to hang.
func hungShard(t *testing.T, fn func(t *testing.T, nets []*network, l *Locker)) {
	for name, client := range map[string]func(*testing.T, []*network) redis.UniversalClient{
		"ring":    func(t *testing.T, nets []*network) redis.UniversalClient { return ringClient(t, nets) },
		"cluster": func(t *testing.T, nets []*network) redis.UniversalClient { return clusterClient(t, nets) },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				nets := servers(t, 3)
				fn(t, nets, newTestLocker(t, client(t, nets)))
			})
		})
	}
}

// A shard that does not answer costs its own locks only.
func TestHungShard(t *testing.T) {
	hungShard(t, func(t *testing.T, nets []*network, l *Locker) {
		healthy := make(map[*Lock]bool)
		for i := range 12 {
			k := hold(t, l, fmt.Sprint("k", i), WithTTL(2*time.Second))
			healthy[k] = !nets[0].m.Exists(k.Key())
		}
		require.Contains(t, slices.Collect(maps.Values(healthy)), true)
		require.Contains(t, slices.Collect(maps.Values(healthy)), false, "some are on the server that hangs")
		nets[0].Hang()
		time.Sleep(20 * time.Second)
		for k, ok := range healthy {
			require.Equal(t, ok, k.Err() == nil, k.Key())
		}
	})
}

// Release whose reply is lost, and which the client then sends again by itself, is
// no loss: nobody else can have had the lock.
func TestReleaseRepeatedByClient(t *testing.T) {
	networkBubble(t, func(t *testing.T, m *miniredis.Miniredis, n *network) {
		var lost int
		l := newTestLocker(t, n.client(t), WithObserver(Observer{Lost: func(string, error) { lost++ }}))
		k := hold(t, l, "k")
		n.Inject(faultproxy.Rule{Match: faultproxy.Script(), Times: 1, Do: faultproxy.DropReplyAndClose()})
		require.NoError(t, k.Release())
		require.Zero(t, lost)
	})
}

// The first copy of a SET that the client has sent twice runs after Release,
// or the only one of an acquisition that failed, long after its clean-up.
func TestLateCopiesOfSet(t *testing.T) {
	for _, again := range []int{3, -1} {
		for _, late := range []time.Duration{0, 600 * time.Millisecond, 2500 * time.Millisecond, 6 * time.Second} {
			networkBubble(t, func(t *testing.T, m *miniredis.Miniredis, n *network) {
				l := newTestLocker(t, n.client(t, impatient, func(o *redis.Options) { o.MaxRetries = again }), WithTTL(time.Hour))
				warm(t, l)
				held := n.Inject(faultproxy.Rule{Match: faultproxy.Command("SET"), Times: 1, Do: faultproxy.HoldRequest()})
				k, err := l.TryAcquire(t.Context(), "k")
				require.Equal(t, again > 0, err == nil)
				if err == nil {
					require.NoError(t, k.Release())
				}
				time.Sleep(late)
				ran := n.costs(func() { held.Release(); synctest.Wait() })
				require.Equal(t, 1, ran["set"])
				time.Sleep(10 * time.Second)
				require.False(t, m.Exists("k"))
			})
		}
	}
}

// A copy of a short Extend that arrives late must not cut a longer lease that is
// trusted: no two holders. So it is also when the client's second copy was refused: the first may yet run.
func TestLateCopyOfExtend(t *testing.T) {
	for _, refuse := range []bool{false, true} {
		networkBubble(t, func(t *testing.T, m *miniredis.Miniredis, n *network) {
			l := newTestLocker(t, n.client(t, impatient), WithTTL(10*time.Second), WithoutRenewal())
			k := hold(t, l, "k")
			n.Inject(faultproxy.Rule{Match: faultproxy.Script(), Times: 1, Do: faultproxy.DelayRequest(time.Second)})
			if refuse {
				n.Inject(faultproxy.Rule{Match: faultproxy.Script(), Times: 1, Do: faultproxy.Refuse("NOPERM no right")})
				require.ErrorIs(t, k.Extend(t.Context(), 2*time.Second), ErrUnavailable)
			} else {
				require.NoError(t, k.Extend(t.Context(), 2*time.Second))
			}
			require.NoError(t, k.Extend(t.Context(), time.Minute))
			got := hold(t, memLocker(t, m), "k", WithWait(8*time.Second)) // the late copy has cut the lease
			require.ErrorIs(t, k.Err(), ErrLost)
			require.NoError(t, got.Release())
		})
	}
}

// What an attempt with too few acknowledgements does about it never hits the lock
// that a later attempt of the same Acquire has been granted.
func TestLateCleanUpOfReplicas(t *testing.T) {
	networkBubble(t, func(t *testing.T, m *miniredis.Miniredis, n *network) {
		waits := faultproxy.Command("WAIT")
		hung := n.Inject(faultproxy.Rule{Match: waits, Times: 1, Do: faultproxy.HoldReply()}) // which is that of a server without replicas
		acked := n.Inject(faultproxy.Rule{Match: waits, Do: faultproxy.Raw(faultproxy.IntReply(1))})
		client := n.client(t, func(o *redis.Options) { o.ReadTimeout = -1 })
		k := hold(t, newTestLocker(t, client, WithTTL(time.Hour), WithReplicas(1, 500*time.Millisecond)), "k")
		require.Equal(t, 1, hung.Fired())
		require.Positive(t, acked.Fired())
		hung.Release() // the first attempt goes on, and has too few acknowledgements
		time.Sleep(20 * time.Second)
		requireOwner(t, m, k)
		require.NoError(t, k.Err())
		require.NoError(t, k.Release())
	})
}

// A timeout of WithReplicas longer than the limit of a plain attempt is waited for.
func TestReplicasLongTimeout(t *testing.T) {
	networkBubble(t, func(t *testing.T, m *miniredis.Miniredis, n *network) {
		n.Inject(faultproxy.Rule{Match: faultproxy.Command("WAIT"), Do: faultproxy.Raw(faultproxy.IntReply(1))})
		far := n.memory.NewProxy(t, n.Addr())
		far.Inject(faultproxy.Rule{Match: faultproxy.Command("WAIT"), Do: faultproxy.Delay(attemptLimit + time.Second)})
		client := n.client(t, func(o *redis.Options) { o.Addr = far.Addr() })
		k, err := newTestLocker(t, client, WithReplicas(1, attemptLimit+3*time.Second)).TryAcquire(t.Context(), "k")
		require.NoError(t, err)
		require.NoError(t, k.Release())
	})
}

// A refusal that may pass does not end the clean-up of an unknown outcome.
func TestSettledDespiteRefusal(t *testing.T) {
	networkBubble(t, func(t *testing.T, m *miniredis.Miniredis, n *network) {
		l := newTestLocker(t, n.client(t, retries(-1)), WithTTL(time.Hour))
		warm(t, l)
		n.Inject(faultproxy.Rule{Match: faultproxy.Command("SET"), Times: 1, Do: faultproxy.DropReplyAndClose()})
		refusal := n.Inject(faultproxy.Rule{Match: faultproxy.Script(), Times: 1, Do: faultproxy.Refuse("NOPERM no right")})
		_, err := l.TryAcquire(t.Context(), "k")
		require.ErrorIs(t, err, ErrUnavailable)
		time.Sleep(time.Second)
		require.Equal(t, 1, refusal.Fired())
		require.False(t, m.Exists("k"))
	})
}

// tagged is a client that cannot be compared.
type tagged struct {
	redis.UniversalClient
	_ []string
}

// Nested locks on a client that cannot be compared are still found.
func TestUncomparableClient(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		l := newTestLocker(t, tagged{UniversalClient: memClient(t, m)})
		k := hold(t, l, "k")
		_, err := l.TryAcquire(k.Context(), "k")
		require.ErrorIs(t, err, ErrDeadlock)
		require.NoError(t, k.Release())
	})
}

// Without EVALSHA, whether renamed away or forbidden, scripts go by their text.
func TestNoEvalsha(t *testing.T) {
	t.Parallel()
	renamed := redistest.Start(t, redistest.WithConfig("rename-command", `EVALSHA ""`))
	forbidden := redistest.Start(t)
	for _, c := range []redis.UniversalClient{renamed.Client(), aclUser(t, forbidden, "~*", "+@all", "-evalsha")} {
		l := newTestLocker(t, c)
		k := mustAcquire(t, l, "k")
		require.NoError(t, k.Extend(t.Context(), time.Minute))
		require.NoError(t, k.Release())
	}
}

// A server that has been silent since the holder's lease ended is unavailable: that
// nobody answers is no sign of a holder.
func TestSilenceIsNotHeld(t *testing.T) {
	networkBubble(t, func(t *testing.T, m *miniredis.Miniredis, n *network) {
		hold(t, memLocker(t, m), "k", WithTTL(2*time.Second), WithoutRenewal())
		l := newTestLocker(t, n.client(t))
		got := acquiring(t.Context(), l, "k", WithWait(5*time.Second))
		time.Sleep(time.Second)
		n.Hang()
		o := <-got
		require.ErrorIs(t, o.err, ErrUnavailable)
		require.NotErrorIs(t, o.err, ErrNotAcquired)
	})
}

// An Extend that was refused has not run: it limits nothing.
func TestRefusedExtendLimitsNothing(t *testing.T) {
	networkBubble(t, func(t *testing.T, m *miniredis.Miniredis, n *network) {
		k := hold(t, newTestLocker(t, n.client(t, retries(-1)), WithTTL(5*time.Second), WithoutRenewal()), "k")
		n.Inject(faultproxy.Rule{Match: faultproxy.Script(), Times: 1, Do: faultproxy.Refuse("NOPERM no right")})
		require.ErrorIs(t, k.Extend(t.Context(), 6*time.Second), ErrUnavailable)
		require.NoError(t, k.Extend(t.Context(), time.Minute))
		require.Greater(t, time.Until(k.ValidUntil()), 40*time.Second)
	})
}

// An Extend that the holder's own Release overtakes is no loss.
func TestExtendOvertakenByRelease(t *testing.T) {
	networkBubble(t, func(t *testing.T, m *miniredis.Miniredis, n *network) {
		k := hold(t, newTestLocker(t, n.client(t)), "k")
		held := n.Inject(faultproxy.Rule{Match: faultproxy.Script(), Times: 1, Do: faultproxy.HoldRequest()})
		got := make(chan error, 1)
		go func() { got <- k.Extend(t.Context(), time.Minute) }() // ends with its answer
		synctest.Wait()
		require.Equal(t, 1, held.Fired())
		require.NoError(t, k.Release())
		held.Release()
		err := <-got
		require.ErrorIs(t, err, ErrNotHeld)
		require.NotErrorIs(t, err, ErrLost)
	})
}

// A renewal that the client would send again is called back when its lock is
// released, whatever comes of the release.
func TestRenewalIsCalledBack(t *testing.T) {
	networkBubble(t, func(t *testing.T, m *miniredis.Miniredis, n *network) {
		l := newTestLocker(t, n.client(t, func(o *redis.Options) { o.ReadTimeout = 500 * time.Millisecond }), WithTTL(6*time.Second))
		k := hold(t, l, "k")
		hung := n.Inject(faultproxy.Rule{Match: faultproxy.Script(), Times: 1, Do: faultproxy.Hang()})
		time.Sleep(2100 * time.Millisecond)
		require.Equal(t, 1, hung.Fired())
		n.Inject(faultproxy.Rule{Match: faultproxy.Script(), Times: 1, Do: faultproxy.Refuse("NOPERM no right")})
		require.ErrorIs(t, k.Release(), ErrUnavailable)
		for left := m.TTL("k"); left > 0; left = m.TTL("k") {
			time.Sleep(50 * time.Millisecond)
			require.Less(t, m.TTL("k"), left)
		}
	})
}

// askingContext is a context that asks a lock when it is asked.
type askingContext struct {
	context.Context
	k *Lock
}

func (c askingContext) Err() error {
	if err := c.k.Err(); err != nil {
		return err
	}
	return c.Context.Err()
}

// Code of users never runs while the Locker's own mutex is held.
func TestContextThatAsksALock(t *testing.T) {
	networkBubble(t, func(t *testing.T, m *miniredis.Miniredis, n *network) {
		l := newTestLocker(t, n.client(t))
		outer := hold(t, l, "outer", WithTTL(300*time.Millisecond), WithoutRenewal())
		n.Inject(faultproxy.Rule{Match: faultproxy.Command("SET"), Times: 1, Do: faultproxy.Delay(400 * time.Millisecond)})
		_, err := l.Acquire(askingContext{t.Context(), outer}, "inner")
		require.ErrorIs(t, err, ErrLost, "the cause of the context that ended the call")
		require.NoError(t, hold(t, l, "unrelated").Release())
	})
}

// A Release that got no answer is made up for in the background, and a second one
// learns of it.
func TestReleaseIsMadeUpFor(t *testing.T) {
	networkBubble(t, func(t *testing.T, m *miniredis.Miniredis, n *network) {
		k := hold(t, newTestLocker(t, n.client(t, retries(-1)), WithTTL(10*time.Second)), "k")
		n.Hang()
		require.ErrorIs(t, k.Release(), ErrUnavailable)
		n.Heal()
		time.Sleep(2 * time.Second)
		require.False(t, m.Exists("k"))
		require.NoError(t, k.Release())
		require.ErrorIs(t, k.Release(), ErrNotHeld)
	})
}

// A Release that met a refusal, or a redirect, and then finds the key gone, tells of
// the loss: what was refused has not run, so it cannot have been our own deletion.
func TestRefusedReleaseHidesNoLoss(t *testing.T) {
	for _, text := range []string{"LOADING Redis is loading", "READONLY You can't write against a read only replica."} {
		networkBubble(t, func(t *testing.T, m *miniredis.Miniredis, n *network) {
			k := hold(t, newTestLocker(t, n.client(t)), "k")
			m.Del("k")
			n.Inject(faultproxy.Rule{Match: faultproxy.Script(), Times: 1, Do: faultproxy.Refuse(text)})
			require.ErrorIs(t, k.Release(), ErrLost)
		})
	}
	t.Run("redirect", func(t *testing.T) {
		t.Parallel()
		set := redistest.StartCluster(t, 2)
		k := mustAcquire(t, newTestLocker(t, set.Client(), WithTTL(time.Hour)), "k")
		slot := keyspace.Slot("k")
		home := set.SlotOwner(slot)
		require.NoError(t, set.Nodes[home].Admin().Del(t.Context(), "k").Err())
		set.MoveSlot(slot, 1-home)
		require.ErrorIs(t, k.Release(), ErrLost)
	})
}

// Many locks on a shard that hangs, taken at different moments, do not use up the
// renewals of the others.
func TestHungShardWithManyLocks(t *testing.T) {
	hungShard(t, func(t *testing.T, nets []*network, l *Locker) {
		var healthy []*Lock
		for i := range 60 { // a phase of its own for each
			k := hold(t, l, fmt.Sprint("k", i), WithTTL(2*time.Second))
			if !nets[0].m.Exists(k.Key()) {
				healthy = append(healthy, k)
				continue
			}
			require.NoError(t, k.Release())
			hold(t, l, k.Key(), WithRenewEvery(time.Duration(500+20*i)*time.Millisecond))
		}
		nets[0].Hang()
		time.Sleep(10 * time.Second)
		for _, k := range healthy {
			require.NoError(t, k.Err())
		}
	})
}
