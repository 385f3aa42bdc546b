package redistest

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestParseVersion(t *testing.T) {
	for text, want := range map[string]version{
		"Redis server v=6.2.6 sha=21d37acc:1 malloc=jemalloc-5.1.0 bits=64 build=e14acfb5234d43c7": {6, 2},
		"Valkey server v=9.1.0 sha=00000000:0 malloc=jemalloc-5.3.0 bits=64":                       {9, 1},
	} {
		got, err := parseVersion(text)
		require.NoError(t, err)
		require.EqualValues(t, want, got)
	}
	_, err := parseVersion("sh: not found")
	require.Error(t, err)
	require.True(t, version{6, 2}.less(version{7, 0}))
	require.False(t, version{7, 0}.less(version{7, 0}))
	require.False(t, version{8, 0}.less(version{7, 2}))
}
