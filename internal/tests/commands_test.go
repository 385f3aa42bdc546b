package tests

import (
	"context"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/alicebob/miniredis/v2"
	"github.com/redis/go-redis/v9"
	"github.com/redis/go-redis/v9/maintnotifications"
	"github.com/stretchr/testify/require"

	. "github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/fencing"
	"github.com/holdfast-go/holdfast/internal/faultproxy"
	"github.com/holdfast-go/holdfast/internal/redistest"
	"github.com/holdfast-go/holdfast/lua"
	"github.com/holdfast-go/holdfast/store/redisconn"
)

// An uncontended cycle is one SET and one EVALSHA. The first one of a Locker also
// finds out, by one EVAL, that the server runs scripts. The release looks at the queue
// inside its script: there is no message and no subscription.
func TestTwoCommandsACycle(t *testing.T) {
	networkBubble(t, func(t *testing.T, m *miniredis.Miniredis, n *network) {
		l := newTestLocker(t, n.client(t))
		first := n.costs(func() { warm(t, l) })
		require.Equal(t, 1, first["eval"])
		require.Equal(t, 1, first["evalsha"])
		require.Equal(t, map[string]int{"set": 100, "evalsha": 100, "getrange": 100, "exists": 100, "del": 100}, n.costs(func() {
			for i := range 100 {
				require.NoError(t, hold(t, l, fmt.Sprint("k", i%10)).Release())
			}
		}))
	})
}

func TestLabelsOfAFreeLockCostNoCommand(t *testing.T) {
	networkBubble(t, func(t *testing.T, _ *miniredis.Miniredis, n *network) {
		l := newTestLocker(t, n.client(t), WithLabels(map[string]string{"a": "b"}))
		warm(t, l)
		synctest.Wait()
		costs := n.costs(func() {
			hold(t, l, "k")
			synctest.Wait()
		})
		require.Equal(t, 1, costs["evalsha"]+costs["eval"])
	})
}

func TestExclusiveLocksShareARenewal(t *testing.T) {
	networkBubble(t, func(t *testing.T, _ *miniredis.Miniredis, n *network) {
		l := newTestLocker(t, n.client(t))
		var leases []Lease
		for _, k := range held(t, l, 10) {
			leases = append(leases, Lease{Key: k.Key(), Owner: k.Owner(), TTL: defaultTTL})
		}
		renew := func() { require.Equal(t, make([]error, len(leases)), l.Store().Renew(t.Context(), leases)) }
		renew() // The server learns the script.
		synctest.Wait()
		require.Equal(t, 1, n.costs(renew)["evalsha"])
	})
}

// Such a key can have no queue. A release that named another key would be refused if the user may write only its prefix.
func TestReleaseOfAKeyWithAStrayBraceNamesNoOtherKey(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		l := intercepted(t, m, func(ctx context.Context, cmd redis.Cmder, next redis.ProcessHook) error {
			if runs(cmd, lua.Release) && fmt.Sprint(cmd.Args()[2]) != "1" {
				return redisconn.ServerError("NOPERM No permissions to access a key")
			}
			return next(ctx, cmd)
		})
		releaseHeld(t, hold(t, l, "a}b"))
		require.False(t, m.Exists("a}b"))
	})
}

// However many are the first at once, one EVAL finds out for all that the server runs scripts.
func TestFirstOnesShareTheEval(t *testing.T) {
	networkBubble(t, func(t *testing.T, m *miniredis.Miniredis, n *network) {
		l := newTestLocker(t, n.client(t))
		together(500, func(i int) {
			k := tryAcquire(t.Context(), l, fmt.Sprint("k", i)).lock(t)
			require.NoError(t, k.Err())
		})
		// One that looks at the very moment of the answer may ask once more.
		require.Contains(t, []int{1, 2}, n.Count("EVAL"))
	})
}

// A call that waits for that EVAL keeps its own bounds, and asks itself when the one that sent it has given up.
func TestFirstOnesWithoutAnswer(t *testing.T) {
	networkBubble(t, func(t *testing.T, m *miniredis.Miniredis, n *network) {
		l := newTestLocker(t, n.client(t))
		n.Hang()
		first := acquiring(cancelledAfter(t, 20*time.Millisecond), l, "k", WithWait(200*time.Millisecond))
		synctest.Wait()
		acquire(t.Context(), l, "k", WithWait(200*time.Millisecond)).after(t, 200*time.Millisecond).fails(t, ErrUnavailable)
		(<-first).after(t, 20*time.Millisecond).fails(t, ErrUnavailable, context.Canceled)
		n.Heal()
		require.NoError(t, hold(t, l, "k").Release())
	})
}

// With fencing a cycle is two script calls: grant and token are one step.
func TestFencingIsOneStep(t *testing.T) {
	s := parallelServer(t)
	l := newTestLocker(t, s.Client(), WithFencing())
	var last fencing.Token
	for range 10 {
		k := hold(t, l, "k")
		require.Greater(t, k.Token(), last)
		last = k.Token()
		require.NoError(t, k.Extend(t.Context(), time.Minute))
		require.Equal(t, last, k.Token())
		require.NoError(t, k.Release())
	}
	require.Equal(t, time.Duration(-1), s.Admin().PTTL(t.Context(), "{k}:fence").Val())
	require.Equal(t, fmt.Sprint(last), s.Admin().Get(t.Context(), "{k}:fence").Val())
}

// Fencing costs one script call in place of one SET, and nothing else.
func TestFencingCostsOneScriptCall(t *testing.T) {
	networkBubble(t, func(t *testing.T, m *miniredis.Miniredis, n *network) {
		costs := func(opts ...Option) map[string]int {
			l := newTestLocker(t, n.client(t), opts...)
			require.NoError(t, hold(t, l, "k").Release())
			return n.costs(func() { require.NoError(t, hold(t, l, "k").Release()) })
		}
		plain := costs()
		plain["evalsha"]++                                   // the grant; its SET stays, inside
		plain["getrange"]++                                  // a copy that was sent again finds its own lock
		plain["get"] = 2                                     // that the key is absent; the token as text
		plain["incr"], plain["time"], plain["set"] = 1, 1, 2 // the counter and its floor
		require.Equal(t, plain, costs(WithFencing()))
	})
}

// The TTL on the server is what was asked, rounded up to milliseconds,
// after Acquire, after a renewal and after Extend.
func TestTTLOnServer(t *testing.T) {
	for _, ttl := range []time.Duration{
		10 * time.Millisecond, 1100 * time.Millisecond, 1500*time.Millisecond + time.Microsecond, time.Hour, 30 * 24 * time.Hour,
	} {
		bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
			want := (ttl + time.Millisecond - 1).Truncate(time.Millisecond)
			k := hold(t, memLocker(t, m, WithMaxHold(Unlimited)), "k", WithTTL(ttl))
			require.Equal(t, want, m.TTL("k"))
			m.SetTTL("k", want/2)
			time.Sleep(min(ttl, defaultTTL) / 2) // of virtual time, but an hour has many ticks
			if ttl < defaultTTL {
				require.Greater(t, m.TTL("k"), want/2, "it was renewed")
				require.LessOrEqual(t, m.TTL("k"), want)
			}
			require.NoError(t, k.Extend(t.Context(), 2*ttl))
			require.Equal(t, (2*ttl + time.Millisecond - 1).Truncate(time.Millisecond), m.TTL("k"))
			require.NoError(t, k.Release())
		})
	}
}

// Without EVALSHA, whether renamed away or forbidden, scripts go by their text.
func TestNoEvalsha(t *testing.T) {
	renamed := parallelServer(t, redistest.WithConfig("rename-command", `EVALSHA ""`))
	forbidden := redistest.Start(t)
	for _, c := range []redis.UniversalClient{renamed.Client(), aclUser(t, forbidden, "~*", "+@all", "-evalsha")} {
		l := newTestLocker(t, c)
		k := hold(t, l, "k")
		require.NoError(t, k.Extend(t.Context(), time.Minute))
		require.NoError(t, k.Release())
	}
}

// What a Locker sends first, to learn that the server runs scripts, may run late, when
// the acquisition that it was sent for holds the lock: it must not give that back.
func TestProbeThatRunsLate(t *testing.T) {
	networkBubble(t, func(t *testing.T, m *miniredis.Miniredis, n *network) {
		late := n.onNext(faultproxy.Command("EVAL"), faultproxy.HoldRequest())
		k := hold(t, newTestLocker(t, n.client(t, impatient, retries(-1))), "k")
		require.Equal(t, 1, late.Fired())
		late.Release()
		synctest.Wait()
		requireOwner(t, m, k)
		require.NoError(t, k.Release())
	})
}

// People have alerts on the server's error counters.
func TestNormalUseCountsNoErrors(t *testing.T) {
	redistest.NeedVersion(t, 6, 2)
	s := parallelServer(t)
	// The handshake of go-redis tries commands that older servers lack, whenever a connection is opened.
	client := s.Client(func(o *redis.Options) {
		o.DisableIdentity = true
		o.MaintNotificationsConfig = &maintnotifications.Config{Mode: maintnotifications.ModeDisabled}
	})
	// The holder is closed before the count begins: its background work would load scripts at any time.
	ctx, holder := t.Context(), newTestLocker(t, client, WithTTL(time.Hour))
	require.NoError(t, hold(t, holder, "held").Detach())
	require.NoError(t, hold(t, holder, "full", WithLimit(1), WithMinHold(time.Hour)).Release())
	tick := ForTick(time.Now().Truncate(time.Millisecond))
	require.NoError(t, holder.Do(ctx, "job", noWork, tick))
	require.NoError(t, holder.Close())

	l := newTestLocker(t, client, WithTTL(time.Hour))
	use := func() {
		tryAcquire(ctx, l, "held").fails(t, ErrNotAcquired)
		tryAcquire(ctx, l, "full", WithLimit(1)).fails(t, ErrNotAcquired)
		require.ErrorIs(t, l.Do(ctx, "job", noWork, tick), ErrNotAcquired)
		for _, key := range []string{"held", "free"} {
			_, err := redisStoreOf(l).Leader(ctx, key)
			require.NoError(t, err)
		}
	}
	use() // the server learns the scripts
	s.ResetStats()
	use()
	require.Contains(t, s.Admin().Info(ctx, "stats").Val(), "total_error_replies:0\r\n", s.Admin().Info(ctx, "errorstats").Val())
	require.Zero(t, s.Admin().Exists(ctx, "free").Val())
	require.Greater(t, s.Admin().PTTL(ctx, "held").Val(), 50*time.Minute)
}
