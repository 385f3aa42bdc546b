package main

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast/internal/faultproxy"
	"github.com/holdfast-go/holdfast/internal/memredis"
)

// Every step goes as told, in virtual time.
func TestRun(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		start = time.Now()
		const addr = "127.0.0.1:1"
		network := faultproxy.NewMemory()
		memredis.Miniredis(t, network, addr)
		require.NoError(t, run(t.Context(), redis.Options{Addr: addr, Dialer: network.Dial}))
		time.Sleep(time.Minute) // in which go-redis ends what it has begun
	})
}
