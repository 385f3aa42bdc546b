package route_test

import (
	"context"
	"net"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast/internal/memredis"
	"github.com/holdfast-go/holdfast/internal/redis/wire"
)

// beforeDials makes each dial call fault with its number, from 1, and fail with its error.
func (r *rig) beforeDials(fault func(ctx context.Context, number int32) error) {
	dial, dials := r.options.Dialer, new(atomic.Int32)
	r.options.Dialer = func(ctx context.Context, network, addr string) (net.Conn, error) {
		if err := fault(ctx, dials.Add(1)); err != nil {
			return nil, err
		}
		return dial(ctx, network, addr)
	}
}

func hang(ctx context.Context) error {
	<-ctx.Done()
	return ctx.Err()
}

func TestLostFirstDialIsRepeatedWithinASecond(t *testing.T) {
	bubble(t, func(t *testing.T, r *rig) {
		r.beforeDials(func(ctx context.Context, number int32) error {
			if number == 1 {
				return hang(ctx)
			}
			return nil
		})
		l, _ := r.connect()
		began := time.Now()
		require.NoError(t, send(t.Context(), l.ordinary, "ping"))
		require.Less(t, time.Since(began), time.Second)
	})
}

func TestManyCallsShareTheOnlyConnectionOfThePool(t *testing.T) {
	for name, fault := range map[string]func(context.Context) error{
		"dials hang":        hang,
		"dials are refused": func(context.Context) error { return net.ErrClosed },
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T, r *rig) {
				r.beforeDials(func(ctx context.Context, number int32) error {
					if number == 1 {
						return nil
					}
					return fault(ctx)
				})
				l, client := r.connect()
				require.NoError(t, client.Ping(t.Context()).Err())
				r.Slow(30 * time.Millisecond)
				ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
				defer cancel()
				concurrently(50, 0, func(int) { assert.NoError(t, send(ctx, l.ordinary, "incr", "n")) })()
				require.Equal(t, 50, r.Count("incr"))
				require.EqualValues(t, 1, client.PoolStats().Misses, "dials of the pool")
			})
		})
	}
}

func TestCommandThatHangsInThePoolBlocksNoOther(t *testing.T) {
	bubble(t, func(t *testing.T, r *rig) {
		r.beforeDials(func(ctx context.Context, number int32) error {
			if number == 1 {
				return nil
			}
			return hang(ctx)
		})
		l, client := r.connect()
		require.NoError(t, client.Ping(t.Context()).Err())
		require.NoError(t, send(t.Context(), l.ordinary, "ping"))

		// While the application has the only connection, the pool dials for the next command.
		borrowed := client.Conn()
		require.NoError(t, borrowed.Ping(t.Context()).Err())
		ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
		defer cancel()
		defer concurrently(1, time.Millisecond, func(int) { assert.Error(t, send(ctx, l.ordinary, "ping")) })()
		require.NoError(t, borrowed.Close())
		require.NoError(t, send(ctx, l.ordinary, "ping"))
	})
}

func TestPoolThatCannotGrowGetsAllCommands(t *testing.T) {
	memredis.DropPooledTimers()
	defer memredis.DropPooledTimers()
	bubble(t, func(t *testing.T, r *rig) {
		const size, roundTrip = 10, 30 * time.Millisecond
		r.options.PoolSize = size
		r.beforeDials(func(_ context.Context, number int32) error {
			if number > size {
				return net.ErrClosed
			}
			return nil
		})
		l, client := r.connect()
		// The application has all connections but one, and gives them back to whoever waits.
		var busy []*redis.Conn
		for range size - 1 {
			conn := client.Conn()
			require.NoError(t, conn.Ping(t.Context()).Err())
			busy = append(busy, conn)
		}
		require.NoError(t, client.Ping(t.Context()).Err())
		r.Slow(roundTrip)
		began := time.Now()
		wait := concurrently(5*size, 0, func(int) { assert.NoError(t, send(t.Context(), l.ordinary, "incr", "n")) })
		time.Sleep(2 * roundTrip)
		for _, conn := range busy {
			require.NoError(t, conn.Close())
		}
		wait()
		require.LessOrEqual(t, time.Since(began), 7*roundTrip)
	})
}

func TestCallBesideAnotherDialIsPromptInALargeFleet(t *testing.T) {
	const dialTime = 5 * time.Millisecond
	for name, other := range map[string]func(context.Context, wire.Link) error{
		"a listing": func(ctx context.Context, link wire.Link) error { return send(ctx, link, "ping") },
		"a check":   func(ctx context.Context, link wire.Link) error { return link.Check(ctx, true) },
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T, r *rig) {
				r.beforeDials(func(context.Context, int32) error {
					time.Sleep(dialTime)
					return nil
				})
				l, _ := r.connect()
				link, err := l.ServerOf(t.Context(), "k")
				require.NoError(t, err)
				link.SetFleet(wire.Fleet{Size: 500, MaxGap: time.Second})
				defer concurrently(1, time.Millisecond, func(int) { assert.NoError(t, other(t.Context(), link)) })()
				began := time.Now()
				require.NoError(t, send(t.Context(), l.ordinary, "ping"))
				require.LessOrEqual(t, time.Since(began), dialTime)
			})
		})
	}
}

// A refusal takes this long if the server is far away, or its name is slow to resolve.
func TestSlowRefusalDelaysNoDial(t *testing.T) {
	bubble(t, func(t *testing.T, r *rig) {
		var restarted atomic.Bool
		r.beforeDials(func(context.Context, int32) error {
			if restarted.Load() {
				return nil
			}
			time.Sleep(300 * time.Millisecond)
			return &net.OpError{Op: "dial", Err: syscall.ECONNREFUSED}
		})
		l, _ := r.connect()
		require.ErrorIs(t, send(t.Context(), l.ordinary, "ping"), syscall.ECONNREFUSED)
		restarted.Store(true)
		began := time.Now()
		require.NoError(t, send(t.Context(), l.ordinary, "ping"))
		require.Less(t, time.Since(began), 100*time.Millisecond)
	})
}
