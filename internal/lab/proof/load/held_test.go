package load

import (
	"fmt"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/internal/faultproxy"
	"github.com/holdfast-go/holdfast/internal/memredis"
	"github.com/holdfast-go/holdfast/internal/redistest"
)

// Thousands of locks are held for five TTLs while each answer takes 200 ms: none is lost, and renewals are a few commands
// a second. In virtual time, so that a busy machine loses none either.
func TestHeldLocksOnSlowServer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const (
			ttl     = 30 * time.Second
			holding = 5 * ttl
			most    = 10 // commands a second; without batches it would be a tenth of the number of locks
		)
		network := faultproxy.NewMemory()
		m := memredis.Miniredis(t, network, "127.0.0.1:1")
		far := network.NewProxy(t, "127.0.0.1:1")
		far.Slow(200 * time.Millisecond)
		client := memredis.Client(t, network, far.Addr())
		var commands atomic.Int64
		client.AddHook(redistest.EachCommand(func(redis.Cmder) { commands.Add(1) }))
		l := newLocker(t, client, holdfast.WithTTL(ttl))
		defer l.Close()
		locks := make([]*holdfast.Lock, size(10_000, 3_000, 1_000))
		spread(t, 500, len(locks), func(i int) (err error) {
			locks[i], err = l.Acquire(t.Context(), fmt.Sprint("held:", i))
			return err
		})
		before := commands.Load()
		time.Sleep(holding) // virtual time
		sent := commands.Load() - before
		t.Logf("%d commands in %v", sent, holding)
		require.Less(t, sent, int64(most*holding/time.Second))
		for _, k := range locks {
			require.NoError(t, k.Err())
		}
		require.Len(t, m.Keys(), len(locks))
		spread(t, 500, len(locks), func(i int) error { return locks[i].Release() })
		require.NoError(t, l.Close())
		require.Empty(t, m.Keys())
	})
}
