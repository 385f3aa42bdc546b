package redisconn_test

import (
	"context"
	"log/slog"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/internal/memredis"
)

// The client of the manual is replaced each hour of a day, while a lock is held and another process waits for it.
// Only an outage that outlasts the lease ends a hold.
func TestAdapterOfTheManualForADay(t *testing.T) {
	if testing.Short() {
		t.Skip("a day takes a second: not with -short")
	}
	synctest.Test(t, func(t *testing.T) {
		ctx, server := t.Context(), memredis.NewMiniredis(t)
		options := func() *redis.Options {
			return &redis.Options{
				Addr: "127.0.0.1:1", Protocol: 2, DisableIdentity: true,
				Dialer: func(context.Context, string, string) (net.Conn, error) { return server.Dial() },
			}
		}
		clients := []*rotating{newRotating(t, options()), newRotating(t, options())}
		quiet := holdfast.WithLogger(slog.New(slog.DiscardHandler))
		holder, waiter := newLocker(t, clients[0], quiet), newLocker(t, clients[1], quiet)
		for hour := range 24 {
			lock, err := holder.Acquire(ctx, "k")
			require.NoError(t, err)
			done := make(chan error, 1)
			go func() { done <- waiter.Do(ctx, "k", noWork) }() // ends when lock is free
			time.Sleep(time.Second)
			for _, client := range clients {
				client.replace(options())
			}
			if hour == 12 {
				server.SetError("LOADING Redis is loading the dataset in memory")
			}
			time.Sleep(35 * time.Second) // longer than the lease
			require.Empty(t, done, "hour %d", hour)

			if hour == 12 {
				require.ErrorIs(t, lock.Err(), holdfast.ErrLost)
				require.ErrorIs(t, lock.Release(), holdfast.ErrUnavailable)
				server.SetError("")
				require.NoError(t, <-done)
			} else {
				require.NoError(t, lock.Release())
				synctest.Wait()
				require.Len(t, done, 1, "the waiter has subscribed again, and need not poll")
				require.NoError(t, <-done)
			}
			time.Sleep(time.Hour)
		}
	})
}
