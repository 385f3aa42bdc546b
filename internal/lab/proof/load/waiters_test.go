package load

import (
	"fmt"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/internal/leaktest"
	"github.com/holdfast-go/holdfast/internal/redistest"
)

// compete lets so many goroutines for each lock, spread over the Lockers, work under it for some rounds.
func compete(t *testing.T, locks, each, rounds int, lockers ...*holdfast.Locker) {
	places := make([]place, locks)
	spread(t, locks*each, locks*each*rounds, func(i int) error {
		return use(t.Context(), lockers[i/locks%len(lockers)], fmt.Sprint("busy:", i%locks), &places[i%locks])
	})
	for i := range places {
		require.Equal(t, each*rounds, places[i].visits)
	}
}

// 6,000 goroutines of two processes compete for 300 locks, or 20,000 for 1,000. Each gets its own, nobody else has it then, and nothing is left.
func TestCrowd(t *testing.T) {
	leaktest.Check(t)
	const each = 20 // goroutines for each lock
	s := redistest.Start(t)
	clients := []*redis.Client{s.Client(named), s.Client(named)}
	lockers := []*holdfast.Locker{newLocker(t, clients[0]), newLocker(t, clients[1])}
	compete(t, size(1000, 300, 100), each, 1, lockers...)
	for i := range lockers {
		require.NoError(t, lockers[i].Close())
		require.NoError(t, clients[i].Close())
	}
	nothingLeft(t, s)
}

// One connection, for which commands wait no longer than 20 ms, is enough for locks that are held, and renewed all
// the time, and for hundreds of goroutines that take locks and wait for them.
func TestOneConnection(t *testing.T) {
	leaktest.Check(t)
	const (
		helds  = 50
		each   = 10
		rounds = 20
	)
	s := redistest.Start(t)
	client := s.Client(named, func(o *redis.Options) {
		o.PoolSize, o.PipelinePoolSize, o.PoolTimeout = 1, -1, 20*time.Millisecond
	})
	l := newLocker(t, client, holdfast.WithRenewEvery(50*time.Millisecond))
	held := make([]*holdfast.Lock, helds)
	for i := range held {
		var err error
		held[i], err = l.Acquire(t.Context(), fmt.Sprint("held:", i))
		require.NoError(t, err)
	}
	compete(t, 40, each, rounds, l)
	for _, k := range held {
		end := k.ValidUntil()
		redistest.Eventually(t, time.Minute, "one more renewal", func() bool { return k.ValidUntil().After(end) })
		require.NoError(t, k.Release())
	}
	require.NoError(t, l.Close())
	require.NoError(t, client.Close())
	nothingLeft(t, s)
}
