package tests

import (
	"flag"
	"go/format"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

var updateTwin = flag.Bool("update-valkey", false, "write store/valkey from store/rueidis")

// toValkey turns source code for rueidis into that for valkey-go, whose API is the same but for these names.
var toValkey = strings.NewReplacer(
	"github.com/redis/rueidis", "github.com/valkey-io/valkey-go", "rueidis", "valkey",
	"driver.RedisResult", "driver.ValkeyResult", "driver.RedisError", "driver.ValkeyError", "driver.IsRedisNil", "driver.IsValkeyNil", "NonRedisError", "NonValkeyError",
)

func TestValkeyIsGeneratedFromRueidis(t *testing.T) {
	const header = "// Code generated from store/rueidis by \"go test ./internal/tests -run Valkey -update-valkey\". DO NOT EDIT.\n\n"
	for _, s := range sources(t, "store/rueidis", func(string) bool { return true }) {
		path := filepath.Join("../..", toValkey.Replace(s.path))
		want, err := format.Source([]byte(header + toValkey.Replace(s.text))) // which sorts the imports
		require.NoError(t, err)
		if *updateTwin {
			require.NoError(t, os.WriteFile(path, want, 0o600))
		}
		got, err := os.ReadFile(path)
		require.NoError(t, err)
		require.Equal(t, string(want), string(got), "run this test with -update-valkey")
	}
}
