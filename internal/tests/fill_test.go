package tests

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/alicebob/miniredis/v2"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	. "github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/holdfasttest"
	"github.com/holdfast-go/holdfast/internal/memstore"
)

// cache is a cache of one value, whose reads take a virtual millisecond.
type cache struct {
	value    atomic.Int64
	computes atomic.Int64
	loads    atomic.Int64
	failures int64 // so many computations fail
}

var errCompute = errors.New("the computation has failed")

func (c *cache) load(context.Context) (int64, bool, error) {
	c.loads.Add(1)
	time.Sleep(time.Millisecond)
	value := c.value.Load()
	return value, value != 0, nil
}

// compute takes a virtual minute.
func (c *cache) compute(context.Context) (int64, error) {
	n := c.computes.Add(1)
	time.Sleep(time.Minute)
	if n <= c.failures {
		return 0, errCompute
	}
	c.value.Store(42)
	return 42, nil
}

// fillAtOnce has n callers fill c, and returns how many have failed.
func fillAtOnce(t *testing.T, c *cache, n int, lockers []*Locker) int64 {
	var failed atomic.Int64
	together(n, func(i int) {
		value, err := Fill(t.Context(), lockers[i%len(lockers)], "k", c.load, c.compute)
		if errors.Is(err, errCompute) {
			failed.Add(1)
		} else if assert.NoError(t, err) {
			assert.EqualValues(t, 42, value)
		}
	})
	return failed.Load()
}

func TestFillComputesOnceAndWakesAllAtOnce(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		c, start := new(cache), time.Now()
		require.Zero(t, fillAtOnce(t, c, 1000, memLockers(t, m, 20, WithFencing())))
		require.EqualValues(t, 1, c.computes.Load())
		require.LessOrEqual(t, time.Since(start), time.Minute+5*time.Millisecond, "nobody loads after all others")
	})
}

func TestFillAfterFailures(t *testing.T) {
	for _, processes := range []int{1, 5} {
		bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
			c := &cache{failures: 2}
			require.EqualValues(t, 2, fillAtOnce(t, c, 100, memLockers(t, m, processes)))
			require.EqualValues(t, 3, c.computes.Load())
		})
	}
}

func TestFillWakesOneCallerForEachFailure(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l, _ := holdfasttest.New()
		defer l.Close()
		c := &cache{failures: 100}
		require.EqualValues(t, 100, fillAtOnce(t, c, 100, []*Locker{l}))
		require.EqualValues(t, 200, c.loads.Load(), "each caller before the lock, and under it")
	})
}

func TestFillReportsAnOutageAsSuch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l, server := holdfasttest.New(quiet())
		defer l.Close()
		defer server.Answer()
		server.Refuse(errCause)
		c := new(cache)
		together(10, func(i int) {
			_, err := Fill(timeoutAfter(t, 2*time.Second), l, "k", c.load, c.compute, WithWait(time.Duration(1+i%3)*time.Second))
			assert.ErrorIs(t, err, ErrUnavailable)
			assert.NotErrorIs(t, err, ErrNotAcquired)
		})
	})
}

func TestFillGoesOnWithoutAStuckComputation(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l, _ := holdfasttest.New(quiet())
		defer l.Close()
		c, start := new(cache), time.Now()
		var wg sync.WaitGroup
		defer wg.Wait()
		wg.Go(func() {
			_, _ = Fill(t.Context(), l, "k", c.load, func(context.Context) (int64, error) {
				time.Sleep(time.Hour)
				return 0, errCompute
			})
		})
		time.Sleep(time.Second)
		require.Zero(t, fillAtOnce(t, c, 10, []*Locker{l}))
		require.Less(t, time.Since(start), 15*time.Minute)
	})
}

// withoutReaders hides the optional interfaces of a store, and so its shared locks.
type withoutReaders struct{ Store }

func TestFillOnStoreWithoutReaders(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		table := memstore.NewTable(memstore.Config{})
		var lockers []*Locker
		for range 3 {
			l, err := NewWithStore(withoutReaders{table.NewStore()})
			require.NoError(t, err)
			defer l.Close()
			lockers = append(lockers, l)
		}
		c := new(cache)
		require.Zero(t, fillAtOnce(t, c, 100, lockers))
		require.EqualValues(t, 1, c.computes.Load())
	})
}

func TestFillLimitsTheWait(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		c, l := new(cache), memLocker(t, m)
		var wg sync.WaitGroup
		defer wg.Wait()
		wg.Go(func() { fillAtOnce(t, c, 1, []*Locker{l}) })
		time.Sleep(time.Second)
		for _, waiter := range []*Locker{l, memLocker(t, m)} {
			for _, wait := range []time.Duration{0, time.Second} {
				start := time.Now()
				_, err := Fill(t.Context(), waiter, "k", c.load, c.compute, WithWait(wait))
				require.ErrorIs(t, err, ErrNotAcquired)
				require.InDelta(t, wait, time.Since(start), float64(slack))
			}
			_, err := Fill(cancelledAfter(t, time.Second), waiter, "k", c.load, c.compute)
			require.ErrorIs(t, err, ErrNotAcquired)
			require.ErrorIs(t, err, errCause)
		}
	})
}

func TestFillErrors(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		c, l, ctx := new(cache), memLocker(t, m), t.Context()
		_, err := Fill(ctx, l, "k", c.load, c.compute, Shared())
		require.ErrorIs(t, err, ErrInvalid)
		_, err = Fill(ctx, l, "", c.load, c.compute)
		require.ErrorIs(t, err, ErrInvalid)
		_, err = Fill(ctx, l, "k", c.load, nil)
		require.ErrorIs(t, err, ErrInvalid)
		_, err = Fill(ctx, l, "k", func(context.Context) (int64, bool, error) { return 0, false, errCause }, c.compute)
		require.ErrorIs(t, err, errCause)
		_, err = Fill(ctx, l, "k", c.load, func(ctx context.Context) (int64, error) { return Fill(ctx, l, "k", c.load, c.compute) })
		require.ErrorIs(t, err, ErrDeadlock)
		require.Panics(t, func() { _, _ = Fill(ctx, l, "k", c.load, func(context.Context) (int64, error) { panic("compute") }) })
		require.Zero(t, c.computes.Load())
		require.Zero(t, fillAtOnce(t, c, 2, []*Locker{l}), "nothing stays locked")
	})
}
