package redistest

import (
	"os"
	"testing"

	"github.com/stretchr/testify/require"
)

// The test goes on in a child of this process, and only there.
func TestAlone(t *testing.T) {
	parent := os.Getenv("HOLDFAST_TEST_PARENT")
	if parent == "" {
		require.NoError(t, os.Setenv("HOLDFAST_TEST_PARENT", t.Name())) // t.Setenv is for tests that are not parallel
	}
	require.EqualValues(t, parent != "", Alone(t))
}
