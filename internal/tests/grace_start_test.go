package tests

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"

	. "github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/internal/faultproxy"
	"github.com/holdfast-go/holdfast/internal/memredis"
	"github.com/holdfast-go/holdfast/internal/redis/keyspace"
	"github.com/holdfast-go/holdfast/store"
)

// A tick reads before it locks, so its identification of the server writes no record and begins no grace period.
// Here that identification is still in flight when another call asks for the Locker's first lock.
func TestNewProcessAwaitsTheGraceAfterAnEarlyRead(t *testing.T) {
	const patience = 50 * time.Millisecond
	namesRecord := func(cmd []string) bool { return slices.Contains(cmd, keyspace.Record("")) }
	scene := func(t *testing.T, e *endpoint) {
		require.NoError(t, e.process().Close())
		e.crashTo(e.lag())
		proxy := e.network.NewProxy(t, e.server().Addr())
		client := memredis.Client(t, e.network, proxy.Addr(), func(o *redis.Options) { o.PoolSize = enoughConns })
		// A pool that has to dial is identified again in any case.
		fillPool(t, client)
		l := newTestLocker(t, e.adapt(client))

		earlyRead := proxy.Inject(faultproxy.Rule{Match: namesRecord, Times: 1, Do: faultproxy.HoldReply()})
		began, done := time.Now(), make(chan error, 1)
		var waited time.Duration
		go func() { // ends with its wait
			done <- l.Do(t.Context(), "job", func(context.Context) error {
				waited = time.Since(began)
				return nil
			}, ForTick(began), WithWait(2*defaultGrace))
		}()
		synctest.Wait()
		require.Equal(t, 1, proxy.CountMatch(namesRecord))

		// The other call gives up before its own identification has written the record.
		proxy.Inject(faultproxy.Rule{Match: namesRecord, Times: 1, Do: faultproxy.DelayRequest(2 * patience)})
		time.AfterFunc(patience/2, earlyRead.Release)
		_, err := l.Acquire(timeoutAfter(t, patience), "k")
		require.ErrorIs(t, err, context.DeadlineExceeded)

		require.NoError(t, <-done)
		require.GreaterOrEqual(t, waited, defaultGrace)
	}
	endpointBubble(t, scene)
	t.Run("wrapped", func(t *testing.T) {
		endpointBubbleWith(t, "go-redis", func(t *testing.T, e *endpoint) {
			e.adapt = func(c *redis.Client) redis.UniversalClient { return struct{ redis.UniversalClient }{c} }
			scene(t, e)
		})
	})
}

// If a pool's connection breaks during the identification, the command is sent all the same, and the server is identified
// after it. The grant must not count if that begins a grace period.
func TestNewProcessAwaitsTheGraceOfAMemberThatItHasOnlyRead(t *testing.T) {
	const healthyKey, promotedKey = "b", "a" // These are in the lower and the upper half of the hash slots.
	endpointBubbleWith(t, "go-redis", func(t *testing.T, e *endpoint) {
		require.NoError(t, e.process().Close())
		e.crashTo(e.lag())
		healthy, promoted := e.start(), e.network.NewProxy(t, e.server().Addr())
		client := redis.NewClusterClient(&redis.ClusterOptions{
			Dialer: e.network.Dial, Protocol: 2, DisableIdentity: true,
			ClusterSlots: func(context.Context) ([]redis.ClusterSlot, error) {
				return []redis.ClusterSlot{
					{Start: 0, End: 8191, Nodes: []redis.ClusterNode{{Addr: healthy.Addr()}}},
					{Start: 8192, End: 16383, Nodes: []redis.ClusterNode{{Addr: promoted.Addr()}}},
				}, nil
			},
		})
		t.Cleanup(func() { require.NoError(t, client.Close()) })
		l := newTestLocker(t, struct{ redis.UniversalClient }{client})
		_, _, err := l.Store().(store.TickStore).LastTick(t.Context(), promotedKey)
		require.NoError(t, err)
		other := hold(t, l, healthyKey)

		promoted.Inject(faultproxy.Rule{Match: faultproxy.Command("INFO"), Times: 1, Do: faultproxy.Cut()})
		began := time.Now()
		hold(t, l, promotedKey)
		require.GreaterOrEqual(t, time.Since(began), defaultGrace)
		require.NoError(t, other.Err())
	})
}
