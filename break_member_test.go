package holdfast

import (
	"context"
	"testing"

	"github.com/alicebob/miniredis/v2"
	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"
)

// After a failover the client's pool leads to the old primary, which knows nothing of the place.
func TestBreakAPlaceThatInspectDoesNotSee(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		k, old := hold(t, memLocker(t, m), "k", WithLimit(2)), servers(t, 1)[0].client(t)
		operator := intercepted(t, m, func(ctx context.Context, cmd redis.Cmder, next redis.ProcessHook) error {
			if cmd.Name() == "getrange" {
				return old.Process(ctx, cmd)
			}
			return next(ctx, cmd)
		})
		require.ErrorIs(t, operator.Break(t.Context(), "k", "other/1"), ErrNotHeld)
		require.NoError(t, operator.Break(t.Context(), "k", k.Owner()))
		require.Empty(t, m.Keys())
	})
}
