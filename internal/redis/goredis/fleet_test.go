package goredis

import (
	"context"
	"net"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast/internal/redis/route"
	"github.com/holdfast-go/holdfast/internal/redis/wire"
)

// A slow dial is followed by another that tests the Sentinel, and reaches the primary too.
func TestLargeFleetRarelyTestsItsSentinel(t *testing.T) {
	const slowDials = 5
	for size, tests := range map[int]int64{0: slowDials, 49: slowDials, 50: 2} {
		synctest.Test(t, func(t *testing.T) {
			var handshakes atomic.Int64
			client := redis.NewClient(&redis.Options{
				Addr: "127.0.0.1:1", // It is never dialed.
				Dialer: func(context.Context, string, string) (net.Conn, error) {
					handshakes.Add(1)
					time.Sleep(time.Second)
					return nil, &net.OpError{Op: "dial", Addr: new(net.TCPAddr), Err: net.ErrClosed}
				},
			})
			client.Options().Addr = sentinelAddr
			defer client.Close()
			link, err := route.New(Adapt(client), route.Owner{Context: t.Context()}).ServerOf(t.Context(), "key")
			require.NoError(t, err)
			link.SetFleet(wire.Fleet{Size: size})

			for range slowDials {
				err = link.WithNewConn(t.Context(), func(wire.Sender, bool) error { return nil })
				require.ErrorIs(t, err, net.ErrClosed)
				time.Sleep(3 * time.Second)
			}
			assert.Equal(t, slowDials+tests, handshakes.Load(), "in a fleet of %d", size)
		})
	}
}
