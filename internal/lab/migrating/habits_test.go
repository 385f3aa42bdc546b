package migrating

import (
	"context"
	"errors"
	"sync"
	"testing"
	"time"

	"github.com/alicebob/miniredis/v2"
	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast"
)

// onMiniredis returns a Locker as the guide makes it for tests.
func onMiniredis(t *testing.T) (*holdfast.Locker, *miniredis.Miniredis) {
	server := miniredis.RunT(t)
	addr, password := server.Addr(), ""
	client := redis.NewClient(&redis.Options{Addr: addr, Password: password}) // for locks alone
	t.Cleanup(func() { _ = client.Close() })
	locker, err := holdfast.New(client, holdfast.WithMargin(0)) // Close does not wait for holders
	require.NoError(t, err)
	t.Cleanup(func() { _ = locker.Close() })
	return locker, server
}

func lockForLater(ctx context.Context, locker *holdfast.Locker, key string) (token string, err error) {
	lock, err := locker.TryAcquire(ctx, key, holdfast.WithTTL(5*time.Minute))
	if err != nil {
		return "", err
	}
	return lock.Owner(), lock.Detach()
}

func extendByToken(ctx context.Context, locker *holdfast.Locker, key, token string) (newToken string, err error) {
	lock, err := locker.Attach(ctx, key, token, holdfast.WithTTL(5*time.Minute))
	if err != nil {
		return "", err
	}
	return lock.Owner(), lock.Detach()
}

func releaseByToken(ctx context.Context, locker *holdfast.Locker, key, token string) error {
	lock, err := locker.Attach(ctx, key, token)
	if err != nil {
		return err // ErrNotAcquired: the lock has expired, or the token is not the latest
	}
	return lock.Release()
}

func TestByToken(t *testing.T) {
	ctx := t.Context()
	locker, server := onMiniredis(t)
	token, err := lockForLater(ctx, locker, "k")
	require.NoError(t, err)
	server.FastForward(4 * time.Minute)
	next, err := extendByToken(ctx, locker, "k", token)
	require.NoError(t, err)
	require.Equal(t, 5*time.Minute, server.TTL("k"))
	require.ErrorIs(t, releaseByToken(ctx, locker, "k", token), holdfast.ErrNotAcquired)
	require.NoError(t, releaseByToken(ctx, locker, "k", next))
	require.False(t, server.Exists("k"))
}

type locksByName struct {
	locker *holdfast.Locker
	held   sync.Map // *holdfast.Lock by name
}

func (n *locksByName) Lock(ctx context.Context, name string) error {
	lock, err := n.locker.Acquire(ctx, name, holdfast.WithoutCancel())
	if err != nil {
		return err
	}
	if _, busy := n.held.LoadOrStore(name, lock); busy { // a caller here has lost it, and is still at work
		return errors.Join(holdfast.ErrNotAcquired, lock.Release())
	}
	return nil
}

func (n *locksByName) Unlock(_ context.Context, name string) error {
	held, _ := n.held.LoadAndDelete(name)
	lock, _ := held.(*holdfast.Lock)
	return lock.Release() // ErrNotHeld for nil
}

func TestByName(t *testing.T) {
	locker, server := onMiniredis(t)
	locks := &locksByName{locker: locker}
	ctx, cancel := context.WithCancel(t.Context())
	require.NoError(t, locks.Lock(ctx, "k"))
	cancel()
	require.True(t, server.Exists("k"))
	require.NoError(t, locks.Unlock(ctx, "k"))
	require.ErrorIs(t, locks.Unlock(ctx, "k"), holdfast.ErrNotHeld)

	require.NoError(t, locks.Lock(t.Context(), "k"))
	server.Del("k")
	require.ErrorIs(t, locks.Lock(t.Context(), "k"), holdfast.ErrNotAcquired)
	require.ErrorIs(t, locks.Unlock(ctx, "k"), holdfast.ErrLost)
}

func TestFastForward(t *testing.T) {
	ctx := t.Context()
	nothing := func(context.Context) error { return nil }
	for name, kind := range map[string]holdfast.Option{"exclusive": holdfast.WithWait(0), "limit": holdfast.WithLimit(1), "shared": holdfast.Shared()} {
		t.Run(name, func(t *testing.T) {
			locker, server := onMiniredis(t)
			lock, err := locker.TryAcquire(ctx, "k", kind)
			require.NoError(t, err)
			server.FastForward(time.Minute)
			require.NoError(t, locker.Do(ctx, "k", nothing, holdfast.WithWait(0)))
			require.NoError(t, lock.Err(), "its own clock has not moved")
			require.ErrorIs(t, lock.Release(), holdfast.ErrLost)
		})
	}
	t.Run("tick", func(t *testing.T) {
		locker, server := onMiniredis(t)
		now, hourly := time.Now().Truncate(time.Hour), holdfast.EachTick(time.Hour)
		server.SetTime(now)
		require.NoError(t, locker.Do(ctx, "job", nothing, hourly))
		server.FastForward(time.Hour)
		require.ErrorIs(t, locker.Do(ctx, "job", nothing, hourly), holdfast.ErrNotAcquired)
		server.SetTime(now.Add(time.Hour))
		require.NoError(t, locker.Do(ctx, "job", nothing, hourly))
	})
}
