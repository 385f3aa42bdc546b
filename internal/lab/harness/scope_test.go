package harness

import (
	"errors"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast/internal/redistest"
)

// Cleanups run in reverse order, however the function ends.
func TestScope(t *testing.T) {
	run := func(fn func(t testing.TB)) error {
		var ended []int
		err := Run(t.Context(), func(t testing.TB) {
			t.Cleanup(func() {
				ended = append(ended, 1)
				t.Cleanup(func() { ended = append(ended, 3) })
			})
			t.Cleanup(func() { ended = append(ended, 2) })
			fn(t)
		})
		require.Equal(t, []int{2, 1, 3}, ended)
		return err
	}
	t.Setenv("PATH", "") // so that Need skips its test
	t.Setenv("HOLDFAST_REDIS_SERVER", "")
	t.Setenv("HOLDFAST_REQUIRE_REDIS", "") // and does not fail it
	require.NoError(t, run(func(testing.TB) {}))
	for text, fn := range map[string]func(t testing.TB){
		"returned":                        func(t testing.TB) { Must(t, errors.New("returned")) },
		"fatal 1":                         func(t testing.TB) { t.Fatalf("fatal %d", 1) },
		"redis-server is not on the PATH": redistest.Need,
		"error":                           func(t testing.TB) { t.Error("error"); t.Logf("more") },
	} {
		require.ErrorContains(t, run(fn), text)
	}
}
