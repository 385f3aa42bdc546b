package tests

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	. "github.com/holdfast-go/holdfast"
)

// hold acquires, and fails the test if it cannot.
func hold(t *testing.T, l *Locker, key string, opts ...Option) *Lock {
	t.Helper()
	return holdIn(t, t.Context(), l, key, opts...)
}

// holdIn is hold with a context, such as that of another lock.
func holdIn(t *testing.T, ctx context.Context, l *Locker, key string, opts ...Option) *Lock {
	t.Helper()
	return acquire(ctx, l, key, opts...).lock(t)
}

// held takes n locks: "k0", "k1" and so on.
func held(t *testing.T, l *Locker, n int, opts ...Option) []*Lock {
	t.Helper()
	locks := make([]*Lock, n)
	for i := range locks {
		locks[i] = hold(t, l, fmt.Sprint("k", i), opts...)
	}
	return locks
}

// releaseHeld releases locks that must still be held, in this order.
func releaseHeld(t *testing.T, locks ...*Lock) {
	t.Helper()
	for _, k := range locks {
		require.NoError(t, k.Err())
		require.NoError(t, k.Release())
	}
}

// outcome is what came of an acquisition.
type outcome struct {
	k    *Lock
	err  error
	took time.Duration
}

func acquire(ctx context.Context, l *Locker, key string, opts ...Option) outcome {
	start := time.Now()
	k, err := l.Acquire(ctx, key, opts...)
	remember(l, k)
	return outcome{k, err, time.Since(start)}
}

func tryAcquire(ctx context.Context, l *Locker, key string, opts ...Option) outcome {
	start := time.Now()
	k, err := l.TryAcquire(ctx, key, opts...)
	remember(l, k)
	return outcome{k, err, time.Since(start)}
}

func attach(ctx context.Context, l *Locker, key, owner string, opts ...Option) outcome {
	start := time.Now()
	k, err := l.Attach(ctx, key, owner, opts...)
	remember(l, k)
	return outcome{k, err, time.Since(start)}
}

// taken has the locks that acquire, tryAcquire and attach have returned, for each Locker of newTestLocker.
var taken = struct {
	sync.Mutex
	locks map[*Locker][]*Lock
}{locks: map[*Locker][]*Lock{}}

func remember(l *Locker, k *Lock) {
	taken.Lock()
	defer taken.Unlock()
	if locks, ok := taken.locks[l]; ok && k != nil {
		taken.locks[l] = append(locks, k)
	}
}

// releaseAndCloseAtEnd closes l at the end of the test. The locks that the test has left are released at the
// same time, so that Close does not wait for their margins.
func releaseAndCloseAtEnd(t *testing.T, l *Locker) {
	taken.Lock()
	defer taken.Unlock()
	taken.locks[l] = nil
	t.Cleanup(func() {
		taken.Lock()
		locks := taken.locks[l]
		delete(taken.locks, l)
		taken.Unlock()
		var wg sync.WaitGroup
		for _, k := range locks {
			if err := k.Err(); !errors.Is(err, ErrReleased) && !errors.Is(err, ErrLost) {
				wg.Go(func() { _ = k.Release() })
			}
		}
		_ = l.Close()
		wg.Wait()
	})
}

// lock returns the lock that there must be.
func (o outcome) lock(t *testing.T) *Lock {
	t.Helper()
	require.NoError(t, o.err)
	return o.k
}

// fails asserts that there is no lock, and an error as for requireError.
func (o outcome) fails(t *testing.T, want ...any) {
	t.Helper()
	require.Nil(t, o.k)
	requireError(t, o.err, want...)
}

// refusal asserts that the lock was refused with ErrNotAcquired, and returns the details.
func (o outcome) refusal(t *testing.T, also ...any) *HeldError {
	t.Helper()
	o.fails(t, append(also, ErrNotAcquired)...)
	return errorAs[*HeldError](t, o.err)
}

// after asserts that the call has taken exactly d of virtual time.
func (o outcome) after(t *testing.T, d time.Duration) outcome {
	t.Helper()
	require.Equal(t, d, o.took)
	return o
}

// inBackground runs fn, which must end by itself, on a goroutine of its own.
func inBackground[T any](fn func() T) <-chan T {
	result := make(chan T, 1)
	go func() { result <- fn() }()
	return result
}

// acquiring starts an Acquire, which ends with ctx at the latest.
func acquiring(ctx context.Context, l *Locker, key string, opts ...Option) <-chan outcome {
	return inBackground(func() outcome { return acquire(ctx, l, key, opts...) })
}

// lineUp starts n waiters for "k", of several Lockers in turn, a millisecond of virtual time apart.
func lineUp(ctx context.Context, n int, lockers ...*Locker) (waiting []<-chan outcome) {
	for i := range n {
		waiting = append(waiting, acquiring(ctx, lockers[i%len(lockers)], "k"))
		time.Sleep(time.Millisecond)
	}
	return waiting
}

// granted returns the lock that an Acquire must get within a time.
func granted(t *testing.T, got <-chan outcome, within time.Duration) *Lock {
	t.Helper()
	select {
	case o := <-got:
		return o.lock(t)
	case <-time.After(within):
		require.FailNow(t, "still waiting", "after %v", within)
		return nil
	}
}

// handOver releases k, and returns the lock that a waiter must get within a time.
func handOver(t *testing.T, k *Lock, waiter <-chan outcome, within time.Duration) *Lock {
	t.Helper()
	require.NoError(t, k.Release())
	return granted(t, waiter, within)
}

// passThrough hands k to each waiter in this order, and the last one releases it.
func passThrough(t *testing.T, k *Lock, within time.Duration, waiting ...<-chan outcome) {
	t.Helper()
	for _, waiter := range waiting {
		k = handOver(t, k, waiter, within)
		require.NoError(t, k.Err())
	}
	require.NoError(t, k.Release())
}

// inAnyOrder delivers the outcomes of waiters as they come.
func inAnyOrder(waiting []<-chan outcome) <-chan outcome {
	all := make(chan outcome, len(waiting))
	for _, got := range waiting {
		go func() { all <- <-got }() // ends with that Acquire
	}
	return all
}

// allCancelled asserts that each wait ends with context.Canceled.
func allCancelled(t *testing.T, waiting []<-chan outcome) {
	t.Helper()
	for _, got := range waiting {
		require.ErrorIs(t, (<-got).err, context.Canceled)
	}
}
