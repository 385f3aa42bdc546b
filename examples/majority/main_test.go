package main

import (
	"context"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/alicebob/miniredis/v2"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast/internal/faultproxy"
	"github.com/holdfast-go/holdfast/internal/memredis"
)

// listenInMemory uses no socket, because a socket would stop the virtual time.
func listenInMemory(m *miniredis.Miniredis) (connectFunc, error) {
	const addr = "127.0.0.1:1"
	network := faultproxy.NewMemory()
	memredis.Host(network, addr, m)
	return func(ctx context.Context) (net.Conn, error) { return network.Dial(ctx, "tcp", addr) }, nil
}

// Every step goes as told, in virtual time.
func TestRun(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		start = time.Now()
		require.NoError(t, run(t.Context(), listenInMemory))
		time.Sleep(time.Minute) // in which go-redis ends what it has begun
	})
}
