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
	client := redis.NewClient(&redis.Options{Addr: server.Addr()})
	t.Cleanup(func() { _ = client.Close() })
	locker, err := holdfast.New(client, holdfast.WithMargin(0)) // Close does not wait for holders
	require.NoError(t, err)
	t.Cleanup(func() { _ = locker.Close() })
	return locker, server
}

type locksByName struct {
	locker *holdfast.Locker
	held   sync.Map // *holdfast.Lock by name
}

func (n *locksByName) Lock(ctx context.Context, name string) error {
	for {
		lock, err := n.locker.Acquire(ctx, name, holdfast.WithMaxHold(holdfast.Unlimited), holdfast.WithWait(10*time.Second))
		if errors.Is(err, holdfast.ErrNotAcquired) && ctx.Err() == nil {
			continue // keep waiting for a holder, but not through an outage
		}
		if err != nil {
			return err
		}
		// Key is a copy: Fiber reuses the bytes of name.
		_, busy := n.held.LoadOrStore(lock.Key(), lock)
		if busy { // a caller in this process has lost it, and is still working
			return errors.Join(holdfast.ErrNotAcquired, lock.Release())
		}
		return nil
	}
}

func (n *locksByName) Unlock(_ context.Context, name string) error {
	held, _ := n.held.LoadAndDelete(name)
	lock, _ := held.(*holdfast.Lock)
	return errors.Join(lock.Err(), lock.Release()) // ErrNotHeld for nil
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

func TestCmdableIsAUniversalClient(t *testing.T) {
	addr := miniredis.RunT(t).Addr()
	for _, cmdable := range []redis.Cmdable{
		redis.NewClient(&redis.Options{Addr: addr}),
		redis.NewClusterClient(&redis.ClusterOptions{Addrs: []string{addr}}),
		redis.NewRing(&redis.RingOptions{Addrs: map[string]string{"a": addr}}),
	} {
		client, ok := cmdable.(redis.UniversalClient)
		require.True(t, ok, "%T", cmdable)
		require.NoError(t, client.Close())
	}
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
