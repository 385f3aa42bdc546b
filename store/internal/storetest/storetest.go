// Package storetest has the helpers and scenarios that the tests of the etcd and ZooKeeper stores share.
package storetest

import (
	"context"
	"log/slog"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/internal/redistest"
)

// Patience is for what must happen eventually, on any machine.
const Patience = time.Minute

// Quiet discards the log of a Locker.
var Quiet = holdfast.WithLogger(slog.New(slog.DiscardHandler))

// Acquire waits for a lock, which is released at the end of the test.
func Acquire(t testing.TB, l *holdfast.Locker, key string, opts ...holdfast.Option) *holdfast.Lock {
	t.Helper()
	k, err := l.Acquire(t.Context(), key, append([]holdfast.Option{holdfast.WithWait(Patience)}, opts...)...)
	require.NoError(t, err)
	context.AfterFunc(t.Context(), func() { _ = k.Release() })
	return k
}

// StartWaiter acquires and releases a lock in the background. The channel gets the outcome.
func StartWaiter(t testing.TB, l *holdfast.Locker, key string) <-chan error {
	done := make(chan error, 1)
	go func() { done <- l.Do(t.Context(), key, context.Cause, holdfast.WithWait(Patience)) }() // ends with the test
	return done
}

// RequireHeld asserts that l is refused a lock, and returns the name of its holder.
func RequireHeld(t testing.TB, l *holdfast.Locker, key string) string {
	t.Helper()
	_, err := l.TryAcquire(t.Context(), key)
	require.ErrorIs(t, err, holdfast.ErrNotAcquired)
	var held *holdfast.HeldError
	require.ErrorAs(t, err, &held)
	return held.Holder
}

// AwaitLoss waits until k is lost, and returns how.
func AwaitLoss(t testing.TB, k *holdfast.Lock) (lost *holdfast.LostError) {
	t.Helper()
	redistest.Eventually(t, Patience, "it is lost", func() bool { return k.Context().Err() != nil })
	require.ErrorAs(t, context.Cause(k.Context()), &lost)
	return lost
}

// AwaitRenewal waits until all locks are valid beyond end. None may be lost meanwhile.
func AwaitRenewal(t testing.TB, end time.Time, locks ...*holdfast.Lock) {
	t.Helper()
	redistest.Eventually(t, Patience, "all are renewed", func() bool {
		return !slices.ContainsFunc(locks, func(k *holdfast.Lock) bool {
			require.NoError(t, k.Err(), k.Key())
			return !k.ValidUntil().After(end)
		})
	})
}
