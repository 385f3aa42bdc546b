package clients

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
			known := Of(client)
			before := len(known.Hooks.List())
			client.AddHook(innermost{new(redis.ProcessHook)})
			require.Len(t, known.Hooks.List(), before+1)
			require.Empty(t, known.Limitation())
			require.False(t, known.Pooled())

			known.Hooks = Hooks{}
			require.Contains(t, known.Limitation(), "hooks")
			require.Equal(t, name != "single", known.Pooled(), "only the client itself can run the hooks of a Cluster or Ring")
		})
	}
}
