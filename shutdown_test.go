package holdfast

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/alicebob/miniredis/v2"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// However a service stops, the next process gets the lock when its holder has finished or has had its margin.
func TestWaysToStop(t *testing.T) {
	const s, never = time.Second, time.Hour
	type step func(l *Locker, signal func()) error
	signal := func(_ *Locker, signal func()) error { signal(); return nil }
	closing := func(l *Locker, _ func()) error { return l.Close() }
	shutdown := func(l *Locker, _ func()) error {
		ctx, cancel := context.WithTimeout(context.Background(), 60*s)
		defer cancel()
		return l.Shutdown(ctx)
	}
	for name, c := range map[string]struct {
		steps             []step // half a second apart, each on its own goroutine
		work, stop, freed time.Duration
		err               error
	}{
		"Close":                     {[]step{closing}, never, s, s, nil},
		"Close, holder stuck":       {[]step{closing}, never, never, 3 * s, nil},
		"Close twice":               {[]step{closing, closing}, never, s, s, nil},
		"signal, Close":             {[]step{signal, closing}, never, s, s, nil},
		"signal, Close, stuck":      {[]step{signal, closing}, never, never, 3*s + s/2, nil},
		"Close, signal":             {[]step{closing, signal}, never, s, s, nil},
		"Close, Shutdown":           {[]step{closing, shutdown}, never, s, s, nil},
		"Shutdown outlasts the TTL": {[]step{shutdown}, 45 * s, 0, 45 * s, nil},
		"Shutdown twice":            {[]step{shutdown, shutdown}, 5 * s, 0, 5 * s, nil},
		"Shutdown, Close":           {[]step{shutdown, closing}, never, s, s + s/2, nil},
		"signal, Shutdown":          {[]step{signal, shutdown}, never, 15 * s, 15 * s, nil},
		"Shutdown runs out of time": {[]step{shutdown}, never, s, 61 * s, context.DeadlineExceeded},
		"Shutdown, holder is stuck": {[]step{shutdown}, never, never, 63 * s, context.DeadlineExceeded},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
				l, start := memLocker(t, m), time.Now()
				ctx, cancel := context.WithCancel(t.Context())
				defer cancel()
				k := holdIn(t, ctx, l, "k")
				own := acquiring(t.Context(), l, "k")
				synctest.Wait()
				next := acquiring(t.Context(), memLocker(t, m), "k")
				work, done := context.WithTimeout(k.Context(), c.work)
				defer done()
				context.AfterFunc(work, func() { time.AfterFunc(c.stop, func() { _ = k.Release() }) })
				var wg sync.WaitGroup
				for i, step := range c.steps {
					wg.Go(func() {
						time.Sleep(time.Duration(i) * s / 2)
						assert.ErrorIs(t, step(l, cancel), c.err)
					})
				}
				require.ErrorIs(t, (<-own).err, ErrClosed)
				require.LessOrEqual(t, time.Since(start), s/2)
				require.NoError(t, granted(t, next, never).Release())
				require.Equal(t, c.freed, time.Since(start))
				wg.Wait()
				require.Less(t, time.Since(start), c.freed+s, "it is back when all is done")
				require.Empty(t, m.Keys())
			})
		})
	}
}

func TestShutdownServesOnlyHolders(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		l, done := memLocker(t, m), make(chan error, 1)
		outer := hold(t, l, "outer")
		before := hold(t, l, "inner") // the holder's next lock was contended a moment ago
		waiter := acquiring(t.Context(), l, "inner")
		synctest.Wait()
		go func() { done <- l.Shutdown(t.Context()) }()
		require.ErrorIs(t, (<-waiter).err, ErrClosed)
		acquire(outer.Context(), l, "inner").fails(t, ErrClosed) // no wait
		require.NoError(t, before.Release())
		time.Sleep(100 * time.Millisecond)
		acquire(t.Context(), l, "inner").fails(t, ErrClosed)
		for range 20 {
			require.NoError(t, l.Do(outer.Context(), "inner", context.Context.Err))
		}
		require.NoError(t, outer.Release())
		require.NoError(t, <-done)
		require.Empty(t, m.Keys())
	})
}

// A lock that was handed over lasts for the whole margin.
func TestCloseJustAfterAHandOver(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		first, l := hold(t, memLocker(t, m), "k"), memLocker(t, m)
		next := acquiring(t.Context(), l, "k")
		synctest.Wait()
		k := handOver(t, first, next, time.Second)
		time.AfterFunc(2900*time.Millisecond, func() { assert.NoError(t, k.Release()) })
		require.NoError(t, l.Close())
	})
}

func TestCloseKeepsALongMargin(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		l, start := memLocker(t, m), time.Now()
		hold(t, l, "k", WithMargin(10*time.Second))
		require.ErrorContains(t, l.Close(), `"k"`)
		require.LessOrEqual(t, time.Since(start), 5*time.Second)
		require.Equal(t, 10*time.Second, time.Since(start)+m.TTL("k"))
	})
}

func TestCloseNamesWhatIsLeft(t *testing.T) {
	networkBubble(t, func(t *testing.T, m *miniredis.Miniredis, n *network) {
		l, start := newTestLocker(t, n.client(t)), time.Now()
		for i := range 25 {
			if k := hold(t, l, fmt.Sprint("k", i)); i%2 == 0 {
				context.AfterFunc(k.Context(), func() { time.Sleep(time.Second); _ = k.Release() })
			}
		}
		n.Hang()
		err := l.Close()
		require.LessOrEqual(t, time.Since(start), 5*time.Second)
		require.ErrorIs(t, err, ErrUnavailable)
		require.Regexp(t, `(?s)"k0".*"k1".*and 5 more`, err.Error())
	})
}
