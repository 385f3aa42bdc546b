package redigo

import (
	"context"
	"testing"
	"time"

	"github.com/gomodule/redigo/redis"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/holdfasttest"
	"github.com/holdfast-go/holdfast/internal/redistest"
)

func newPool(t *testing.T, addr string, options ...redis.DialOption) *redis.Pool {
	pool := &redis.Pool{
		MaxActive: 1, Wait: true,
		DialContext: func(ctx context.Context) (redis.Conn, error) { return redis.DialContext(ctx, "tcp", addr, options...) },
	}
	t.Cleanup(func() { _ = pool.Close() })
	return pool
}

func noWork(context.Context) error { return nil }

func TestServer(t *testing.T) {
	redistest.Long(t)
	if redistest.Alone(t) { // TestStore must have all Lockers of its process
		holdfasttest.TestClient(t, adapter{newPool(t, redistest.Start(t).Addr(), redis.DialReadTimeout(time.Second))})
	}
}

func TestUnusablePools(t *testing.T) {
	for _, pool := range []*redis.Pool{nil, {}} {
		_, err := New(pool)
		require.ErrorIs(t, err, holdfast.ErrInvalid)
	}
}

func TestLocksWorkWhileThePoolIsUsedUp(t *testing.T) {
	pool := newPool(t, redistest.Start(t).Addr())
	busy := pool.Get()
	defer func() { _ = busy.Close() }()
	l, err := New(pool)
	require.NoError(t, err)
	defer l.Close()
	require.NoError(t, l.Do(t.Context(), "k", noWork))
}
