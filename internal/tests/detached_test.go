package tests

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/alicebob/miniredis/v2"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	. "github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/fencing"
	"github.com/holdfast-go/holdfast/holdfasttest"
	"github.com/holdfast-go/holdfast/internal/faultproxy"
	"github.com/holdfast-go/holdfast/internal/redistest"
)

var annsLabels = map[string]string{"who": "Ann"}

// reserveForAnn leaves a lock detached for ten minutes.
func reserveForAnn(t *testing.T, l *Locker, key string) *Lock {
	t.Helper()
	k := hold(t, l, key, WithHolder("ann"), WithTTL(10*time.Minute), WithLabels(annsLabels))
	require.NoError(t, k.Detach())
	return k
}

// passOnForAnn attaches to such a lock, and detaches it again.
func passOnForAnn(t *testing.T, l *Locker, k *Lock) *Lock {
	t.Helper()
	k = attach(t.Context(), l, k.Key(), k.Owner(), WithHolder("ann"), WithTTL(10*time.Minute), WithLabels(annsLabels)).lock(t)
	require.NoError(t, k.Detach())
	return k
}

// checkDetached takes a detached lock through its life. later lets less than an hour pass.
func checkDetached(t *testing.T, a, b *Locker, later func()) {
	t.Helper()
	ctx := t.Context()
	requireError(t, b.ExtendDetached(ctx, "k", "ann", time.Hour), ErrNotHeld, "expired or was released")
	first := reserveForAnn(t, a, "k")
	k := passOnForAnn(t, a, first)
	require.False(t, tryAcquire(ctx, b, "k", WithHolder("ann")).refusal(t).Self)
	for _, err := range []error{b.ExtendDetached(ctx, "k", "bob", time.Hour), b.ReleaseDetached(ctx, "k", "an")} {
		require.ErrorIs(t, err, ErrNotHeld)
		require.Equal(t, "ann", errorAs[*HeldError](t, err).Holder)
	}
	together(4, func(int) { assert.NoError(t, b.ExtendDetached(ctx, "k", "ann", 2*time.Hour)) })
	require.NoError(t, b.ExtendDetached(ctx, "k", "ann", time.Second))
	later()
	require.Greater(t, infoOf(t, b, "k").TTL, time.Hour)
	require.Equal(t, annsLabels, infoOf(t, b, "k").Labels)

	k = attach(ctx, b, "k", k.Owner(), WithHolder("ann")).lock(t)
	require.Equal(t, first.Claim(), k.Claim())
	require.LessOrEqual(t, infoOf(t, b, "k").TTL, defaultTTL)
	require.ErrorIs(t, a.ReleaseDetached(ctx, "k", "ann"), ErrNotHeld, "somebody works under it")
	require.NoError(t, k.Detach())
	require.NoError(t, a.ReleaseDetached(ctx, "k", "ann"))
	require.ErrorIs(t, a.ReleaseDetached(ctx, "k", "ann"), ErrNotHeld)
	releaseHeld(t, tryAcquire(ctx, b, "k").lock(t))
}

func TestDetachedLock(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		var server holdfasttest.Server
		opts := []Option{WithFencing(), WithPrefix("p:")}
		for a, b := range map[*Locker]*Locker{
			memLocker(t, m, opts...):              memLocker(t, m, opts...),
			closeAtEnd(t, server.Locker(opts...)): closeAtEnd(t, server.Locker(opts...)),
		} {
			checkDetached(t, a, b, func() { time.Sleep(11 * time.Minute) })
			reserveForAnn(t, a, "k")
			time.AfterFunc(time.Second, func() { assert.NoError(t, a.ReleaseDetached(t.Context(), "k", "ann")) })
			releaseHeld(t, acquire(t.Context(), b, "k").after(t, time.Second).lock(t))
		}
	})
}

func TestTokenLastsAsLongAsItsDetachedLock(t *testing.T) {
	const week, month = 7 * 24 * time.Hour, 30 * 24 * time.Hour
	s := parallelServer(t)
	l, admin, ctx := newTestLocker(t, s.Client(), WithHolder("ann"), WithMaxHold(Unlimited)), s.Admin(), t.Context()
	for key, c := range map[string]struct {
		fencing       Option
		ttl, extended time.Duration
		expired       bool          // the counter has, while the lock was held
		want          time.Duration // the counter's TTL; 0: none
	}{
		"extended":          {WithFencing(fencing.ClockFloor), time.Hour, month, false, month},
		"a long TTL":        {WithFencing(fencing.ClockFloor), month, 0, false, month},
		"a long hold":       {WithFencing(fencing.ClockFloor), time.Hour, 0, true, week},
		"never shortened":   {WithFencing(fencing.ClockFloor), time.Hour, 2 * time.Hour, false, week},
		"without an expiry": {WithFencing(), time.Hour, month, false, 0},
	} {
		k, counter := hold(t, l, key, c.fencing, WithTTL(c.ttl)), "{"+key+"}:fence"
		if c.expired {
			require.NoError(t, admin.Del(ctx, counter).Err())
		}
		require.NoError(t, k.Detach())
		if c.extended > 0 {
			require.NoError(t, l.ExtendDetached(ctx, key, "ann", c.extended))
		}
		require.Equal(t, c.want, admin.PTTL(ctx, counter).Val().Round(time.Hour), key)
		require.Equal(t, k.Token(), attach(ctx, l, key, k.Owner(), c.fencing).lock(t).Token(), key)
	}
}

func TestDetachedLockOnACluster(t *testing.T) {
	t.Parallel()
	c := redistest.StartCluster(t, 3)
	l := newTestLocker(t, c.Client(), WithFencing())
	checkDetached(t, l, newTestLocker(t, c.Client(), WithFencing()), func() {})

	ctx, client := t.Context(), c.Client()
	reserveForAnn(t, l, "seat")
	require.NoError(t, client.Expire(ctx, "{seat}:fence", 10*time.Minute).Err())
	slot := int(client.ClusterKeySlot(ctx, "seat").Val())
	to := (c.SlotOwner(slot) + 1) % 3
	for i, step := range []func(slot, to int){c.BeginMove, c.MoveKeys} {
		step(slot, to)
		ttl := time.Duration(i+1) * time.Hour
		require.NoError(t, l.ExtendDetached(ctx, "seat", "ann", ttl))
		for _, key := range []string{"seat", "{seat}:about", "{seat}:fence"} {
			require.Greater(t, client.PTTL(ctx, key).Val(), ttl/2, key)
		}
	}
	require.NoError(t, l.ReleaseDetached(ctx, "seat", "ann"))
	require.Zero(t, client.Exists(ctx, "seat").Val())
}

func TestDetachedArguments(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		l, ctx := memLocker(t, m), t.Context()
		for _, err := range []error{
			l.ExtendDetached(ctx, "k", "ann", 0),
			l.ReleaseDetached(ctx, "", "ann"),
			l.ReleaseDetached(ctx, "k", ""),
			(*Locker)(nil).ReleaseDetached(ctx, "k", "ann"),
			fakeLocker(t, &fakeStore{}).ReleaseDetached(ctx, "k", "ann"),
		} {
			requireError(t, err, ErrInvalid)
		}
		require.NoError(t, m.Set("data", "ann.detached"))
		require.ErrorIs(t, l.ReleaseDetached(ctx, "data", "ann"), ErrNotHeld)
		require.NoError(t, l.Close())
		requireError(t, l.ReleaseDetached(ctx, "k", "ann"), ErrClosed)
	})
}

func TestFailedAttachChangesNothing(t *testing.T) {
	for name, fault := range map[string]faultproxy.Action{"late reply": faultproxy.HoldReply(), "late request": faultproxy.HoldRequest()} {
		for _, patience := range []time.Duration{time.Millisecond, time.Minute} {
			t.Run(name+" "+patience.String(), func(t *testing.T) {
				networkBubble(t, func(t *testing.T, _ *miniredis.Miniredis, n *network) {
					l := newTestLocker(t, n.client(t), WithFencing())
					first := reserveForAnn(t, l, "k")
					k, start := passOnForAnn(t, l, first), time.Now()
					late := n.Inject(faultproxy.Rule{Match: isScript, Do: fault})
					require.ErrorIs(t, attach(cancelledAfter(t, patience), l, "k", k.Owner()).err, ErrUnavailable)
					time.Sleep(10 * time.Second)
					late.Remove()
					late.Release()
					time.Sleep(time.Minute)
					info := infoOf(t, l, "k")
					require.InDelta(t, 10*time.Minute, time.Since(start)+info.TTL, float64(time.Second))
					require.Equal(t, annsLabels, info.Labels)
					require.Equal(t, first.Claim(), attach(t.Context(), l, "k", k.Owner()).lock(t).Claim())
				})
			})
		}
	}
}

// The new primary has the locks, but has missed their latest steps. The processes repeat those in the wrong order.
func TestDetachedLocksCatchUpOnANewPrimary(t *testing.T) {
	for _, how := range []string{"crash", "planned"} {
		t.Run(how, func(t *testing.T) {
			ownConnectionsBubble(t, func(t *testing.T, e *endpoint) {
				ctx, a, b := t.Context(), e.process(), e.newcomer()
				locks := make(map[string]*Lock)
				for _, key := range []string{"passed", "extended", "released", "finished", "held"} {
					locks[key] = reserveForAnn(t, a.Locker, key)
				}
				require.NoError(t, b.ExtendDetached(ctx, "extended", "ann", time.Minute))
				change := primaryChanges[how](e)
				for key, k := range locks {
					locks[key] = passOnForAnn(t, a.Locker, k)
				}
				passed := passOnForAnn(t, b.Locker, locks["passed"])
				require.NoError(t, b.ExtendDetached(ctx, "extended", "ann", 2*time.Hour))
				require.NoError(t, b.ReleaseDetached(ctx, "released", "ann"))
				releaseHeld(t, attach(ctx, b.Locker, "finished", locks["finished"].Owner()).lock(t))
				k := attach(ctx, b.Locker, "held", locks["held"].Owner()).lock(t)
				heal := a.cutOff()
				change()
				time.Sleep(checkEvery + checkEvery/2)
				heal()
				time.Sleep(2 * afterGrace)

				rival := e.newcomer().Locker
				require.Greater(t, infoOf(t, rival, "extended").TTL, time.Hour)
				require.True(t, infoOf(t, rival, "released").Free())
				require.True(t, infoOf(t, rival, "finished").Free())
				releaseHeld(t, k, attach(ctx, rival, "passed", passed.Owner()).lock(t))
			})
		})
	}
}

func TestNewPrimaryRightAfterAttach(t *testing.T) {
	for name, end := range map[string]func(*Lock) error{"Detach": (*Lock).Detach, "Release": (*Lock).Release} {
		t.Run(name, func(t *testing.T) {
			endpointBubble(t, func(t *testing.T, e *endpoint) {
				l := e.process().Locker
				k, replica := reserveForAnn(t, l, "k"), e.lag()
				k = attach(t.Context(), l, "k", k.Owner()).lock(t)
				e.crashTo(replica)
				require.NoError(t, end(k))
				time.Sleep(afterGrace)
				want := map[string]string{"Detach": k.Owner() + ".detached"}
				require.Equal(t, want[name], infoOf(t, l, "k").Owner)
			})
		})
	}
}

// The new primary has missed a Detach, and another process gets there before the one that can repeat it.
func TestExtendDetachedWaitsUntilANewPrimaryHasCaughtUp(t *testing.T) {
	ownConnectionsBubble(t, func(t *testing.T, e *endpoint) {
		a, b := e.process(), e.newcomer()
		reserveForAnn(t, b.Locker, "replicated")
		k, replica := hold(t, a.Locker, "k", WithHolder("ann")), e.lag()
		require.NoError(t, k.Detach())
		time.AfterFunc(time.Second, a.cutOff())
		e.crashTo(replica)
		start := time.Now()
		require.NoError(t, b.ExtendDetached(t.Context(), "replicated", "ann", time.Hour))
		require.Less(t, time.Since(start), time.Second)
		require.NoError(t, b.ExtendDetached(t.Context(), "k", "ann", time.Hour))
	})
}

func TestReleaseDetachedOnAPrimaryThatHasMissedAnAttach(t *testing.T) {
	ownConnectionsBubble(t, func(t *testing.T, e *endpoint) {
		a, b := e.process(), e.newcomer()
		k, replica := reserveForAnn(t, b.Locker, "k"), e.lag()
		k = attach(t.Context(), a.Locker, "k", k.Owner()).lock(t)
		time.AfterFunc(time.Second, a.cutOff())
		e.crashTo(replica)
		require.ErrorIs(t, b.ReleaseDetached(t.Context(), "k", "ann"), ErrNotHeld)
		staysHeld(t, defaultTTL, k)
	})
}

func TestAttachedLockThatIsNeverPutBackOutlastsAFailover(t *testing.T) {
	ownConnectionsBubble(t, func(t *testing.T, e *endpoint) {
		l := e.process().Locker
		k, replica := reserveForAnn(t, l, "k"), e.lag()
		k = attach(t.Context(), l, "k", k.Owner(), WithoutQueue()).lock(t)
		e.crashTo(replica)
		staysHeld(t, defaultTTL, k)
	})
}

func TestRetriedDetachReportsALockThatIsGone(t *testing.T) {
	networkBubble(t, func(t *testing.T, m *miniredis.Miniredis, n *network) {
		k := hold(t, newTestLocker(t, n.client(t)), "k")
		m.Del("k")
		n.Inject(faultproxy.Rule{Match: isScript, Times: 1, Do: faultproxy.DropReplyAndClose()})
		require.ErrorIs(t, k.Detach(), ErrLost)
	})
}

// Two processes keep extending 100 locks, half of them by Attach and Detach, while Sentinel replaces the primary.
func TestDetachedLocksInAPlannedFailover(t *testing.T) {
	t.Parallel()
	set, ctx := redistest.StartSentinel(t), t.Context()
	lockers := []*Locker{newTestLocker(t, set.Client()), newTestLocker(t, set.Client())}
	keys := make([]string, 100)
	for i := range keys {
		keys[i] = reserveForAnn(t, lockers[i%2], fmt.Sprint("seat:", i)).Key()
	}
	onReplica := func() int { return int(set.Replica.Admin().Exists(ctx, keys...).Val()) }
	require.Eventually(t, func() bool { return onReplica() == len(keys) }, time.Minute, 10*time.Millisecond)
	isPromoted := func() bool {
		return strings.Contains(set.Replica.Admin().Info(ctx, "replication").Val(), "role:master")
	}
	var passedOn atomic.Int32
	set.BeginFailover()
	together(len(keys), func(i int) {
		for n := 0; n < 120 && !(n > 10 && isPromoted()); n++ {
			time.Sleep(rand.N(time.Second))
			l := lockers[n%2]
			if i%2 == 0 {
				assert.NotErrorIs(t, l.ExtendDetached(ctx, keys[i], "ann", time.Hour), ErrNotHeld)
				continue
			}
			info, _ := l.Inspect(ctx, keys[i])
			k, _ := l.Attach(ctx, keys[i], info.Owner, WithTTL(time.Hour))
			if k.Detach() == nil { // any of these may fail, but must not free the lock
				passedOn.Add(1)
			}
		}
	})
	set.WaitFailover(time.Minute)
	require.Equal(t, len(keys), onReplica())
	require.Greater(t, int(passedOn.Load()), len(keys)/2)
}

// Otherwise the counter could expire under the detached lock, whose next holder would have no token.
func TestDetachFailsIfItsTokenCannotBeKept(t *testing.T) {
	networkBubble(t, func(t *testing.T, m *miniredis.Miniredis, n *network) {
		k := hold(t, n.warmLocker(t, -1), "k", WithFencing(fencing.ClockFloor))
		n.onNext(isScript, faultproxy.Refuse("NOPERM no right"))
		requireError(t, k.Detach(), ErrUnavailable, "no right")
		requireOwner(t, m, k)
		require.NoError(t, k.Release())
	})
}
