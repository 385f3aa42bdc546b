package goredis

import (
	"context"
	"testing"

	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"
)

// If a version of go-redis stores its hooks in another way, locks must still work, and users must be told.
func TestHooksThatCannotBeRead(t *testing.T) {
	const addr = "127.0.0.1:1" // never dialed
	noPings := func(context.Context, *redis.Client) bool { return true }
	for name, client := range map[string]redis.UniversalClient{
		"single":  redis.NewClient(&redis.Options{Addr: addr}),
		"cluster": redis.NewClusterClient(&redis.ClusterOptions{Addrs: []string{addr}}),
		"ring":    redis.NewRing(&redis.RingOptions{Addrs: map[string]string{"only": addr}, HeartbeatFn: noPings}),
	} {
		t.Run(name, func(t *testing.T) {
			defer func() { require.NoError(t, client.Close()) }()
			before := len(hooksOf(client).list())
			client.AddHook(new(innermost))
			require.Len(t, hooksOf(client).list(), before+1)
			require.Nil(t, Adapt(client).Wrapper)
			require.Empty(t, Adapt(client).Limitation)
			require.Contains(t, limitation(client), "hooks")
		})
	}
}
