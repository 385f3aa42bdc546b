package load

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/holdfasttest"
)

// An observer that hangs in what the background tells it keeps nobody from anything: locks are renewed, losses are
// heard at once, others are served. What it could not be told meanwhile does not pile up, but for losses.
func TestObserverThatHangs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const (
			ttl     = 3 * time.Second
			holding = 5 * time.Minute
			lost    = 10
		)
		hang := make(chan struct{})
		answer := sync.OnceFunc(func() { close(hang) })
		var renewals, losses atomic.Int64
		l, server := holdfasttest.New(holdfast.WithTTL(ttl), holdfast.WithLogger(slog.New(slog.DiscardHandler)),
			holdfast.WithObserver(holdfast.Observer{
				RenewalEnded: func(context.Context, holdfast.Renewal) { <-hang; renewals.Add(1) },
				HoldEnded: func(_ context.Context, e holdfast.HoldEnd) {
					if errors.Is(e.Err, holdfast.ErrLost) {
						<-hang
						losses.Add(1)
					}
				},
			}))
		defer l.Close()
		defer answer()
		locks := make([]*holdfast.Lock, size(1000, 1000, 200))
		for i := range locks {
			var err error
			locks[i], err = l.TryAcquire(t.Context(), fmt.Sprint(i))
			require.NoError(t, err)
		}
		time.Sleep(holding) // virtual time
		for _, k := range locks {
			require.NoError(t, k.Err())
		}
		start := time.Now()
		for _, k := range locks[:lost] {
			require.True(t, server.Lose(k.Key()))
			<-k.Context().Done()
			require.ErrorIs(t, k.Err(), holdfast.ErrLost)
		}
		for _, k := range locks[lost:] {
			require.NoError(t, k.Release())
			again, err := l.TryAcquire(t.Context(), k.Key())
			require.NoError(t, err)
			require.NoError(t, again.Release())
		}
		require.Zero(t, time.Since(start))

		answer()
		require.NoError(t, l.Close()) // waits until all is told
		require.EqualValues(t, lost, losses.Load())
		made := int64(len(locks)) * int64(holding/(ttl/3))
		require.Less(t, renewals.Load(), made/10)
		require.Positive(t, renewals.Load())
	})
}

// An observer that takes its time over what a call has done delays that call, and nobody else: the lock is held and
// renewed while it is told of the grant, and is the next one's while it is told of the release.
func TestSlowObserver(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const (
			ttl  = 3 * time.Second
			slow = 10 * ttl
		)
		quiet := holdfast.WithLogger(slog.New(slog.DiscardHandler))
		l, server := holdfasttest.New(quiet, holdfast.WithTTL(ttl), holdfast.WithObserver(holdfast.Observer{
			WaitEnded: func(context.Context, holdfast.WaitEnd) { time.Sleep(slow) }, // virtual time
			HoldEnded: func(context.Context, holdfast.HoldEnd) { time.Sleep(slow) },
		}))
		defer l.Close()
		other := server.Locker(quiet, holdfast.WithTTL(ttl))
		defer other.Close()
		start := time.Now()
		k, err := l.Acquire(t.Context(), "k")
		require.NoError(t, err)
		require.Equal(t, slow, time.Since(start))
		require.NoError(t, k.Err())

		got := make(chan *holdfast.Lock)
		go func() { // ended by the release
			next, err := other.Acquire(t.Context(), "k")
			assert.NoError(t, err)
			got <- next
		}()
		synctest.Wait()
		start = time.Now()
		released := make(chan error, 1)
		go func() { released <- k.Release() }() // ended by the observer
		next := <-got
		require.Zero(t, time.Since(start))
		_, err = l.TryAcquire(t.Context(), "k")
		require.ErrorIs(t, err, holdfast.ErrNotAcquired)
		require.Equal(t, slow, time.Since(start))
		require.NoError(t, <-released)
		require.NoError(t, next.Release())
	})
}
