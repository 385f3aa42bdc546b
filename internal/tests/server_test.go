package tests

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/alicebob/miniredis/v2"
	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	. "github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/internal/redistest"
)

// Any non-empty byte string is a name.
func TestNames(t *testing.T) {
	s := parallelServer(t)
	l := newTestLocker(t, s.Client(), WithPrefix("locks:"))
	names := []string{":", "::", "{", "}", "{}", "%s", " ", "\n", "\x00", "\xff", "🔒", "a{b}c",
		strings.Repeat("k", 64<<10-len("locks:"))}
	for _, name := range names {
		k := hold(t, l, name)
		require.Equal(t, k.Owner(), s.Admin().Get(t.Context(), "locks:"+name).Val())
		held := tryAcquire(t.Context(), l, name).refusal(t)
		require.Equal(t, name, held.Key)
		require.NoError(t, k.Extend(t.Context(), time.Minute))
		require.NoError(t, k.Release())
	}
	require.Empty(t, s.Keys())
}

// Data under the lock's name is never changed or deleted.
func TestDataUnderTheName(t *testing.T) {
	s := parallelServer(t)
	l := newTestLocker(t, s.Client())
	a := s.Admin()
	require.NoError(t, a.HSet(t.Context(), "hash", "f", "v").Err())
	require.NoError(t, a.Set(t.Context(), "string", "data", 0).Err())
	require.NoError(t, a.Set(t.Context(), "empty", "", 0).Err())
	acquire(t.Context(), l, "hash").fails(t, ErrUnavailable, "holds other data; use another key or prefix: WRONGTYPE")
	for _, key := range []string{"string", "empty"} {
		tryAcquire(t.Context(), l, key).fails(t, ErrNotAcquired)
	}
	require.ErrorIs(t, new(Lock).Release(), ErrNotHeld)
	require.Equal(t, "v", a.HGet(t.Context(), "hash", "f").Val())
	require.Equal(t, "data", a.Get(t.Context(), "string").Val())
	require.EqualValues(t, 1, a.Exists(t.Context(), "empty").Val())
}

// A key that was deleted, stolen or overwritten by data, of
// whatever type, ends the lock at the next renewal, and is left alone.
func TestKeyTakenAway(t *testing.T) {
	s := parallelServer(t)
	a := s.Admin()
	l := newTestLocker(t, s.Client(), WithTTL(time.Hour), WithRenewEvery(50*time.Millisecond))
	for name, c := range map[string]struct {
		fault  func(ctx context.Context)
		reason string
	}{
		"deleted":     {func(ctx context.Context) { a.Del(ctx, "k") }, LostGone},
		"flushed":     {func(ctx context.Context) { a.FlushAll(ctx) }, LostGone},
		"stolen":      {func(ctx context.Context) { a.Set(ctx, "k", "x/1", time.Hour) }, LostTaken},
		"overwritten": {func(ctx context.Context) { a.Set(ctx, "k", "data", 0) }, LostTaken},
		"other type": {func(ctx context.Context) {
			a.Del(ctx, "k")
			a.HSet(ctx, "k", "f", "v")
		}, LostTaken},
	} {
		t.Run(name, func(t *testing.T) {
			k := hold(t, l, "k")
			c.fault(t.Context())
			before := a.Dump(t.Context(), "k").Val()
			<-k.Context().Done()
			lost := errorAs[*LostError](t, context.Cause(k.Context()))
			require.Contains(t, []string{c.reason, LostGone}, lost.Reason)
			require.ErrorIs(t, k.Err(), ErrLost)
			require.ErrorIs(t, k.Release(), ErrLost)
			require.Equal(t, before, a.Dump(t.Context(), "k").Val())
			a.Del(t.Context(), "k")
		})
	}
}

// renewedOnServer waits until the lock's key, cut to the half, has its TTL of an hour again.
func renewedOnServer(t *testing.T, s *redistest.Server, k *Lock) {
	t.Helper()
	require.NoError(t, s.Admin().PExpire(t.Context(), k.Key(), 30*time.Minute).Err())
	redistest.Eventually(t, patience, "a renewal", func() bool {
		return s.Admin().PTTL(t.Context(), k.Key()).Val() > 40*time.Minute
	})
}

// A server that restarted without the key, and no grace period: the holder is told at the next renewal
// and does not re-create it. The next lock on the key is renewed.
func TestServerRestartsEmpty(t *testing.T) {
	s := parallelServer(t)
	l := newTestLocker(t, s.Client(), WithTTL(time.Hour), WithRenewEvery(100*time.Millisecond), WithGrace(0))
	k := hold(t, l, "k")
	s.Kill()
	s.Restart()
	<-k.Context().Done()
	lostBecause(t, k, LostGone)
	require.Zero(t, s.Admin().Exists(t.Context(), "k").Val())
	k = hold(t, l, "k")
	renewedOnServer(t, s, k)
	require.NoError(t, k.Release())
}

// A server that restarted with its data, but without its scripts, is not
// noticed.
func TestServerRestartsWithData(t *testing.T) {
	s := parallelServer(t, redistest.Persistent())
	k := hold(t, newTestLocker(t, s.Client(), WithTTL(time.Hour), WithRenewEvery(100*time.Millisecond)), "k")
	s.Kill()
	s.Restart()
	renewedOnServer(t, s, k)
	releaseHeld(t, k)
}

// Scripts that the server has forgotten, at any moment, and through
// hooks that decorate errors, are not noticed.
func TestScriptFlush(t *testing.T) {
	s := parallelServer(t)
	for _, hooked := range []bool{false, true} {
		c := s.Client()
		if hooked {
			c.AddHook(redistest.WrapErrors())
		}
		l := newTestLocker(t, c, WithTTL(time.Hour), WithRenewEvery(20*time.Millisecond))
		flush := func() { require.NoError(t, s.Admin().ScriptFlush(t.Context()).Err()) }
		for range 5 {
			flush()
			k := hold(t, l, "k")
			flush()
			tryAcquire(t.Context(), l, "k").fails(t, ErrNotAcquired)
			flush()
			require.NoError(t, k.Extend(t.Context(), time.Hour))
			flush()
			renewedOnServer(t, s, k)
			flush()
			require.NoError(t, k.Release())
		}
	}
}

// One Locker, one key, many goroutines: never two holders, and all are
// served. By RESP2 and RESP3.
func TestExclusionOnServer(t *testing.T) {
	s := parallelServer(t)
	for _, protocol := range []int{2, 3} {
		var section occupancy
		var wg sync.WaitGroup
		for range 4 {
			l := newTestLocker(t, s.Client(func(o *redis.Options) { o.Protocol = protocol }), WithTTL(time.Hour))
			for range 8 {
				wg.Go(func() { assert.NoError(t, l.Do(t.Context(), "k", section.work)) })
			}
		}
		wg.Wait()
		require.EqualValues(t, 32, section.served.Load())
	}
}

// Waiting holds no connection: with a pool of one, release and renewal of
// the holder do not wait behind waiters.
func TestPoolOfOne(t *testing.T) {
	s := parallelServer(t) // on a real server: in a bubble nobody may wait for a connection
	l := newTestLocker(t, s.Client(func(o *redis.Options) { o.PoolSize = 1 }), WithTTL(time.Hour), WithRenewEvery(50*time.Millisecond))
	k := hold(t, l, "k")
	waiting := acquiringMany(t, s.Admin(), 10, "k", l)
	renewed(t, k)
	passThrough(t, k, patience, waiting...)
}

// Connections that are killed while others wait are nobody's concern.
func TestConnectionsKilled(t *testing.T) {
	s := parallelServer(t)
	k := hold(t, newTestLocker(t, s.Client(), WithTTL(time.Hour), WithRenewEvery(20*time.Millisecond)), "k")
	got := acquiring(t.Context(), newTestLocker(t, s.Client()), "k")
	for range 20 {
		require.NoError(t, s.Admin().ClientKillByFilter(t.Context(), "TYPE", "normal", "SKIPME", "yes").Err())
		time.Sleep(10 * time.Millisecond)
	}
	require.NoError(t, k.Err())
	passThrough(t, k, patience, got)
}

// A client that its owner has closed is an error at once, and ends a wait.
func TestClientClosed(t *testing.T) {
	s := parallelServer(t)
	c := redis.NewClient(&redis.Options{Addr: s.Addr()})
	l := newTestLocker(t, c)
	k := hold(t, l, "k")
	require.NoError(t, c.Close())
	acquire(t.Context(), l, "other").fails(t, ErrUnavailable, redis.ErrClosed)
	require.ErrorIs(t, k.Release(), ErrUnavailable)
}

// With the server gone a timed Acquire fails at its limit; one without a
// limit gets the lock when the server is back.
func TestServerGoneAtAcquire(t *testing.T) {
	networkBubble(t, func(t *testing.T, m *miniredis.Miniredis, n *network) {
		l := newTestLocker(t, n.client(t, retries(-1)))
		n.Down()
		acquire(timeoutAfter(t, 200*time.Millisecond), l, "k").fails(t, ErrUnavailable, context.DeadlineExceeded)
		acquire(t.Context(), l, "k", WithWait(200*time.Millisecond)).fails(t, ErrUnavailable) // the caller's context is fine
		got := acquiring(t.Context(), l, "k")
		time.Sleep(time.Minute)
		require.NoError(t, n.Up())
		require.NoError(t, granted(t, got, 5*time.Second).Release())
	})
}

// With the server stopped, every holder is told when validity ends, by its
// own clock and before anybody else can get the lock.
func TestServerStopped(t *testing.T) {
	t.Parallel()
	redistest.Long(t)
	s := redistest.Start(t)
	locks := held(t, newTestLocker(t, s.Client(), WithTTL(2*time.Second)), 20)
	s.Stop()
	for _, k := range locks {
		<-k.Context().Done()
		require.ErrorIs(t, context.Cause(k.Context()), ErrLost)
		require.False(t, time.Now().Before(k.ValidUntil()), "not before its time")
	}
	s.Cont()
}

// A server that is busy with a script for a while is no loss.
func TestServerBusy(t *testing.T) {
	s := parallelServer(t)
	k := hold(t, newTestLocker(t, s.Client(), WithTTL(time.Hour), WithRenewEvery(50*time.Millisecond)), "k")
	require.NoError(t, s.Admin().Do(t.Context(), "DEBUG", "SLEEP", "0.5").Err())
	renewed(t, k)
	require.NoError(t, k.Release())
}

// A key that was evicted is reported lost.
func TestEvicted(t *testing.T) {
	s := parallelServer(t, redistest.WithConfig("maxmemory", "4mb", "maxmemory-policy", "allkeys-random"))
	l := newTestLocker(t, s.Client(), WithTTL(20*time.Second), WithRenewEvery(50*time.Millisecond))
	k := hold(t, l, "k")
	data := strings.Repeat("x", 10_000)
	for i := 0; k.Context().Err() == nil; i++ {
		require.NoError(t, s.Admin().Set(t.Context(), fmt.Sprint("d", i), data, 0).Err())
	}
	require.ErrorIs(t, k.Err(), ErrLost)
}

// At maxmemory an Acquire fails at once, and what is held is renewed and released.
func TestOutOfMemory(t *testing.T) {
	s := parallelServer(t)
	l := newTestLocker(t, s.Client(), WithTTL(time.Hour), WithRenewEvery(50*time.Millisecond))
	k := hold(t, l, "k")
	require.NoError(t, s.Admin().ConfigSet(t.Context(), "maxmemory", "1").Err())
	tryAcquire(t.Context(), l, "other").fails(t, ErrUnavailable, "OOM")
	renewed(t, k)
	require.NoError(t, k.Release())
}

func TestLockIsPassedOnWhenOutOfMemory(t *testing.T) {
	s := parallelServer(t)
	l := newTestLocker(t, s.Client(), WithTTL(5*time.Minute))
	for key, opts := range map[string][]Option{"plain": nil, "fenced": {WithFencing(), WithLabels(map[string]string{"job": "17"})}} {
		require.NoError(t, s.Admin().ConfigSet(t.Context(), "maxmemory", "0").Err())
		k := hold(t, l, key, opts...)
		require.NoError(t, s.Admin().ConfigSet(t.Context(), "maxmemory", "1").Err())
		for range 2 {
			require.NoError(t, k.Detach(), key)
			k = attach(t.Context(), l, key, k.Owner(), opts...).lock(t)
		}
		require.NoError(t, k.Release())
	}
}

// The first command of a Locker is a script, but a failed login is not the fault of scripts.
func TestFailedLoginIsNamed(t *testing.T) {
	s := parallelServer(t, redistest.WithConfig("requirepass", "secret"))
	for cause, login := range map[string]func(*redis.Options){
		"NOAUTH":    func(*redis.Options) {},
		"WRONGPASS": func(o *redis.Options) { o.Password = "mistyped" },
		"DB index":  func(o *redis.Options) { o.Password, o.DB = "secret", 99 },
	} {
		_, err := newTestLocker(t, s.Client(login)).Acquire(t.Context(), "k")
		requireError(t, err, ErrUnavailable, "the login has failed", cause)
		require.NotContains(t, err.Error(), "script")
	}
}
