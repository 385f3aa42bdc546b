package goredis

import (
	"context"
	"net"
	"os"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/alicebob/miniredis/v2"
	miniserver "github.com/alicebob/miniredis/v2/server"
	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// A dial that expires in go-redis's queue drops the Sentinel that has just been chosen, so that queue must stay short.
func TestDialsDoNotPileUpWhileASentinelIsChosen(t *testing.T) {
	const dials, inside = 20, 2 // one chooses, and one waits for it
	frozen, resume := context.WithCancel(t.Context())
	client := redis.NewFailoverClient(&redis.FailoverOptions{
		MasterName: "primary", SentinelAddrs: []string{"127.0.0.1:1"}, // never dialed
		DialTimeout: 50 * time.Millisecond, ReadTimeout: time.Hour, MaxRetries: -1,
		Dialer: func(context.Context, string, string) (net.Conn, error) {
			conn, sentinel := net.Pipe()
			context.AfterFunc(frozen, func() { _ = sentinel.Close() })
			return conn, nil
		},
	})
	var wg sync.WaitGroup
	defer func() {
		resume()
		wg.Wait()
		assert.NoError(t, client.Close())
	}()

	h, errs := newHost(client), make(chan error, dials)
	for range dials {
		wg.Go(func() {
			_, err := h.dial(t.Context())
			errs <- err
		})
	}
	for returned := range dials - inside {
		select {
		case err := <-errs:
			require.ErrorIs(t, err, os.ErrDeadlineExceeded)
			require.ErrorContains(t, err, "choose a Sentinel")
		case <-time.After(30 * time.Second):
			require.Failf(t, "dials pile up", "%d are inside go-redis", dials-returned)
		}
	}
}

// The turn must pass on before go-redis dials the primary, which may hang.
func TestDialsToThePrimaryRunSideBySide(t *testing.T) {
	const dials = 10
	sentinel := miniredis.RunT(t)
	require.NoError(t, sentinel.Server().Register("SENTINEL", func(c *miniserver.Peer, _ string, args []string) {
		if args[0] == "get-master-addr-by-name" {
			c.WriteStrings([]string{"127.0.0.1", "1"})
		} else {
			c.WriteLen(0)
		}
	}))
	var hanging atomic.Int64
	client := redis.NewFailoverClient(&redis.FailoverOptions{
		MasterName: "primary", SentinelAddrs: []string{sentinel.Addr()}, DialTimeout: time.Hour,
		Dialer: func(ctx context.Context, network, addr string) (net.Conn, error) {
			if addr == sentinel.Addr() {
				return new(net.Dialer).DialContext(ctx, network, addr)
			}
			hanging.Add(1)
			<-t.Context().Done() // it ignores ctx
			return nil, net.ErrClosed
		},
	})
	t.Cleanup(func() { assert.NoError(t, client.Close()) })

	h := newHost(client)
	for range dials {
		go func() { _, _ = h.dial(t.Context()) }() // ends with the test
	}
	require.Eventually(t, func() bool { return hanging.Load() >= dials }, 30*time.Second, time.Millisecond)
}

// fakeSentinelHost returns the host of a Sentinel client whose dials fail with the error of dial.
func fakeSentinelHost(t *testing.T, dial func(context.Context) error) *host {
	client := redis.NewClient(&redis.Options{
		Addr:   "127.0.0.1:1", // NewClient would look up a name
		Dialer: func(ctx context.Context, _, _ string) (net.Conn, error) { return nil, dial(ctx) },
	})
	client.Options().Addr = sentinelAddr
	t.Cleanup(func() { assert.NoError(t, client.Close()) })
	return newHost(client)
}

func TestDialThatFailsAtOnceEndsItsTurn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := fakeSentinelHost(t, func(context.Context) error { return net.ErrClosed })
		for range 2 {
			_, err := h.dial(t.Context())
			assert.ErrorIs(t, err, net.ErrClosed)
		}
	})
}

func TestCanceledDialStopsWaitingForItsTurn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := fakeSentinelHost(t, func(context.Context) error { return net.ErrClosed })
		h.turn <- struct{}{}
		ctx, cancel := context.WithCancel(t.Context())
		cancel()
		_, err := h.dial(ctx)
		assert.ErrorIs(t, err, context.Canceled)
	})
}

func TestSlowDialIsFollowedByAnImpatientOne(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const routerRedials, queued = 750 * time.Millisecond, 3 * time.Second
		starts, errs := make(chan time.Time, 2), make(chan error, 2)
		h := fakeSentinelHost(t, func(ctx context.Context) error {
			starts <- time.Now()
			time.Sleep(queued)
			ctx, cancel := context.WithCancel(ctx) // as go-redis does
			defer cancel()
			<-ctx.Done()
			errs <- ctx.Err()
			return ctx.Err()
		})
		go func() { _, _ = h.dial(t.Context()) }() // ends with the test

		slow, impatient := <-starts, <-starts
		assert.Less(t, impatient.Sub(slow), routerRedials)
		assert.Equal(t, errImpatient, <-errs, "after an error of package context, go-redis would keep its Sentinel")
		assert.Equal(t, queued+sentinelPatience, time.Since(impatient))
	})
}

func TestSentinelIsSilentOnlyIfItOutlastsTheImpatientDial(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		frozen := make(chan struct{})
		h := fakeSentinelHost(t, func(context.Context) error {
			<-frozen
			return &net.OpError{Op: "dial", Addr: new(net.TCPAddr), Err: os.ErrDeadlineExceeded}
		})
		assert.False(t, h.sentinelIsSilent())
		go h.leaveSilentSentinel() // ends when frozen is closed
		synctest.Sleep(sentinelPatience)
		assert.False(t, h.sentinelIsSilent(), "a silent primary explains this much")
		synctest.Sleep(sentinelPatience)
		assert.True(t, h.sentinelIsSilent())
		close(frozen)
		synctest.Wait()
		assert.False(t, h.sentinelIsSilent(), "the Sentinel has named a primary")
	})
}
