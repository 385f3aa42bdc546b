package otelholdfast

import (
	"testing"

	"github.com/stretchr/testify/require"
	"go.opentelemetry.io/otel/attribute"
)

func TestServerAttributes(t *testing.T) {
	for addr, want := range map[string][]attribute.KeyValue{
		"redis.example:6379": {attribute.String("server.address", "redis.example"), attribute.Int("server.port", 6379)},
		"[::1]:6380":         {attribute.String("server.address", "::1"), attribute.Int("server.port", 6380)},
		"/run/redis.sock":    {attribute.String("server.address", "/run/redis.sock")},
		"/run/a:\xff.sock":   {attribute.String("server.address", "/run/a:?.sock")},
	} {
		require.Equal(t, want, serverAttributes(addr), addr)
	}
}
