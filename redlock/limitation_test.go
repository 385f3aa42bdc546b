package redlock

import (
	"bytes"
	"log/slog"
	"testing"

	"github.com/alicebob/miniredis/v2"
	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/internal/redis/goredis"
	"github.com/holdfast-go/holdfast/internal/redis/route"
)

func TestLimitationOfAClientIsLogged(t *testing.T) {
	client := redis.NewClient(&redis.Options{Addr: miniredis.RunT(t).Addr()})
	defer client.Close()
	adapter := goredis.Adapt(client)
	adapter.Limitation = "hooks cannot be read"
	var log bytes.Buffer
	l, err := New(nil, holdfast.StoreOption(route.Instances{adapter}), holdfast.WithLogger(slog.New(slog.NewTextHandler(&log, nil))))
	require.NoError(t, err)
	require.NoError(t, l.Close())
	require.Contains(t, log.String(), "redlock: the hooks cannot be read")
}
