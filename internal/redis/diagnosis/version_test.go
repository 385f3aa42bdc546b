package diagnosis

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestKvrocksIsNotJudgedByItsRedisVersion(t *testing.T) {
	for _, claimed := range []string{"4.0.0", "7.0.0"} {
		s := &server{x: &examination{}, info: map[string]string{"kvrocks_version": "2.14.0", "redis_version": claimed}}
		s.checkVersion(t.Context())
		require.Len(t, s.findings, 1)
		require.Equal(t, Warning, s.findings[0].Level)
		require.Contains(t, s.findings[0].Text, "WithDurableInstances")
	}
}
