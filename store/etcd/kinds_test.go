package etcd

import (
	"math/rand/v2"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/internal/kindtest"
	"github.com/holdfast-go/holdfast/internal/redistest"
	"github.com/holdfast-go/holdfast/store/internal/storetest"
)

func TestKinds(t *testing.T) {
	t.Parallel()
	x := start(t, 1)
	l := x.locker(x.client(), holdfast.WithFencing())
	kindtest.Cases(t, l, func() int { return len(x.keys()) })

	t.Run("WithMinHold keeps one place", func(t *testing.T) {
		for slot := range 2 {
			k := storetest.Acquire(t, l, "rate", holdfast.WithLimit(2), holdfast.WithMinHold(5*time.Minute))
			require.Equal(t, slot, k.Slot())
			require.NoError(t, k.Extend(t.Context(), time.Minute))
			require.NoError(t, k.Release())
		}
		_, err := l.TryAcquire(t.Context(), "rate", holdfast.WithLimit(3))
		require.ErrorIs(t, err, holdfast.ErrNotAcquired)
	})
}

// The latest tick stays, with one lease, also when replies are lost.
func TestTickRecord(t *testing.T) {
	t.Parallel()
	x := start(t, 1)
	f := x.faults()
	s := x.locker(f.client()).Store().(*etcdStore)
	spare := f.inject(1000, grants, pass)
	ticks := []int64{1, 3, 2}
	for _, tick := range ticks {
		f.inject(1, puts, loseReply)
		require.NoError(t, s.RecordTick(t.Context(), "job", time.UnixMilli(tick), time.Hour))
	}
	x.awaitLeases(func() int { return 1 + int(spare.hits.Load()) - len(ticks) }) // a slow grant is sent again
	last, _, err := s.LastTick(t.Context(), "job")
	require.NoError(t, err)
	require.EqualValues(t, 3, last.UnixMilli())
}

func TestRandomKinds(t *testing.T) {
	redistest.Long(t)
	t.Parallel()
	x := start(t, 1)
	f := x.faults()
	var lockers []*holdfast.Locker
	for range 3 {
		lockers = append(lockers, x.locker(f.client(), holdfast.WithTTL(2*time.Second), holdfast.WithFencing()))
	}
	kindtest.Random(t, lockers, 4*time.Second, func() {
		f.clear()
		f.inject(1, puts, loseReply)
		f.inject(rand.N(2), deletes, loseReply)
		f.inject(rand.N(2), puts, loseRequest)
		time.Sleep(rand.N(200 * time.Millisecond))
	})
}
