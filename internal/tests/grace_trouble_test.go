package tests

import (
	"context"
	"errors"
	"net"
	"slices"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"

	. "github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/internal/faultproxy"
	"github.com/holdfast-go/holdfast/internal/memredis"
	"github.com/holdfast-go/holdfast/lua"
	"github.com/holdfast-go/holdfast/store/redisconn"
)

// Changes of the primary that meet further trouble.

// refuseOwner makes a server answer all commands for a lock with an error.
func refuseOwner(s *memredis.Server, k *Lock, text string) {
	s.Intercept(func(_ string, args []string, run func() any) any {
		if slices.Contains(args, k.Owner()) {
			return errors.New(text)
		}
		return run()
	})
}

const busyReply = "BUSY Redis is busy running a script"

// After so slow a dial the checks are overdue, and only another dial can confirm the grant.
func TestSlowFirstDialInACrowdFailsNoCall(t *testing.T) {
	endpointBubbleWith(t, "go-redis", func(t *testing.T, e *endpoint) {
		for range 80 {
			conn, err := e.network.Dial(t.Context(), "tcp", e.server().Addr())
			require.NoError(t, err)
			t.Cleanup(func() { _ = conn.Close() }) // Nothing was sent on it.
		}
		const dialTime = 2800 * time.Millisecond
		slowUntil := time.Now().Add(dialTime)
		client := memredis.Client(t, e.network, e.server().Addr(), func(o *redis.Options) {
			o.Dialer = func(ctx context.Context, network, addr string) (net.Conn, error) {
				if time.Now().Before(slowUntil) {
					time.Sleep(dialTime)
				}
				return e.network.Dial(ctx, network, addr)
			}
		})
		releaseHeld(t, tryAcquire(t.Context(), newTestLocker(t, client), "k").lock(t))
	})
}

// During CLIENT PAUSE WRITE, a script that writes blocks its connection, but INFO works on another.
func TestChecksGoOnWhileTheCountIsPaused(t *testing.T) {
	endpointBubbleWith(t, "go-redis", func(t *testing.T, e *endpoint) {
		proxy := e.network.NewProxy(t, e.server().Addr())
		l := newTestLocker(t, memredis.Client(t, e.network, proxy.Addr()))
		isCount := func(cmd []string) bool { return len(cmd) > 1 && cmd[1] == lua.Count }
		count := proxy.Inject(faultproxy.Rule{Match: isCount, Do: faultproxy.DelayRequest(time.Minute)})
		warm(t, l)
		time.Sleep(3 * time.Second)
		warm(t, l) // A Locker that is used again counts itself at its next check.
		require.NoError(t, count.WaitTimeout(2*checkEvery))
		for range 4 {
			require.Positive(t, e.commandsDuring(func() { time.Sleep(2 * checkEvery) })["info"])
		}
		require.Equal(t, 1, proxy.CountMatch(isCount))
	})
}

// No renewal is due that would find the new primary, and there is no subscription.
func TestLongLeaseOutlastsALongOutage(t *testing.T) {
	endpointBubbleWith(t, "go-redis", func(t *testing.T, e *endpoint) {
		e.adapt = func(c *redis.Client) redis.UniversalClient { return adapted{c, struct{ redisconn.Client }{pooled{c}}} }
		holder, replica := e.process(), e.lag()
		k := hold(t, holder.Locker, "k", WithTTL(time.Hour), WithMaxHold(Unlimited))
		e.server().Kill()
		time.Sleep(3 * time.Minute)
		e.moveTo(replica)
		acquire(t.Context(), e.newcomer().Locker, "k", WithWait(2*afterGrace)).fails(t, ErrNotAcquired)
		releaseHeld(t, k)
	})
}

// Both new primaries have the lock, but the first is replaced before it has said so.
func TestReplicatedLockOutlastsTwoQuickChanges(t *testing.T) {
	endpointBubble(t, func(t *testing.T, e *endpoint) {
		k := hold(t, e.process().Locker, "k")
		time.Sleep(2 * checkEvery)
		replica := e.lag()
		refuseOwner(replica, k, busyReply)
		e.crashTo(replica)
		time.Sleep(checkEvery + checkEvery/4)
		e.crashTo(e.lag())
		staysHeld(t, defaultTTL, k)
	})
}

// Redis does not replicate permissions.
func TestHolderIsToldIfTheNewPrimaryRefusesIt(t *testing.T) {
	endpointBubble(t, func(t *testing.T, e *endpoint) {
		holder, rival, replica := e.process(), e.process(), e.lag()
		k := hold(t, holder.Locker, "k")
		refuseOwner(replica, k, "NOPERM this user has no permissions to access one of the keys used as arguments")
		e.crashTo(replica)
		hold(t, rival.Locker, "k")
		require.ErrorIs(t, k.Err(), ErrLost)
	})
}

// The holder comes after the grace, and gets no answer for its lock. Its next renewal is minutes away.
func TestLateHolderIsToldWithoutAnAnswer(t *testing.T) {
	endpointBubble(t, func(t *testing.T, e *endpoint) {
		holder, rival, replica := e.process(), e.process(), e.lag()
		k := hold(t, holder.Locker, "k", WithTTL(10*time.Minute))
		refuseOwner(replica, k, busyReply)
		heal := holder.cutOff()
		e.crashTo(replica)
		hold(t, rival.Locker, "k")
		heal()
		time.Sleep(10 * time.Second)
		require.ErrorIs(t, k.Err(), ErrLost)
	})
}

// The holder comes through a proxy on a new connection, before the rival raises its doubt.
func TestDoubtReachesAHolderThatIsCutOffWhenTheGraceEnds(t *testing.T) {
	ownConnectionsBubble(t, func(t *testing.T, e *endpoint) {
		holder, rival, replica := e.process(), e.process(), e.lag()
		k := hold(t, holder.Locker, "k")
		heal := holder.cutOff()
		e.forwardTo(replica)
		releaseHeld(t, tryAcquire(t.Context(), rival.Locker, "k").lock(t))
		heal()
		time.Sleep(defaultGrace - checkEvery/2)
		heal = holder.cutOff()
		time.Sleep(afterGrace)
		heal()
		time.Sleep(2 * checkEvery)
		lostBecause(t, k, LostGone)
	})
}

// The holder misses one of two restarts. One lock is put back at once, while another is still being tried.
func TestDoubtIsFoundBeforeAllLocksAreRestored(t *testing.T) {
	ownConnectionsBubble(t, func(t *testing.T, e *endpoint) {
		holder, witness := e.process(), e.process()
		k, blocked := hold(t, holder.Locker, "k"), hold(t, holder.Locker, "blocked")
		healHolder := holder.cutOff()
		e.server().Restart()
		time.Sleep(2 * checkEvery)
		healWitness := witness.cutOff()
		e.server().Restart()
		e.server().Do("SET", "blocked", "earlier/1")
		healHolder()
		time.Sleep(checkEvery)
		require.Equal(t, k.Owner(), e.server().Data()["k"])
		healWitness()
		time.Sleep(3 * checkEvery / 2)
		require.NoError(t, blocked.Err())
		require.ErrorIs(t, k.Release(), ErrLost)
		e.server().Do("DEL", "blocked")
		time.Sleep(checkEvery / 10)
		require.ErrorIs(t, blocked.Release(), ErrLost)
	})
}
