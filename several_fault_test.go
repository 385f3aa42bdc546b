package holdfast

import (
	"context"
	"testing"
	"time"

	"github.com/alicebob/miniredis/v2"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast/fencing"
	"github.com/holdfast-go/holdfast/internal/faultproxy"
)

// The one attempt of TryAcquireAll outlasts a bad connection, as that of TryAcquire does.
func TestTryAcquireAllOverABadConnection(t *testing.T) {
	for _, fault := range []faultproxy.Action{faultproxy.Refuse("READONLY replica"), faultproxy.Cut(), faultproxy.DropReplyAndClose()} {
		bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
			n, keys := newNetwork(t, m), []string{"a", "b"}
			l := newTestLocker(t, n.client(t), WithFencing())
			require.NoError(t, l.DoAll(t.Context(), keys, func(context.Context) error { return nil }))
			n.Inject(faultproxy.Rule{Match: faultproxy.Command("evalsha"), Times: 1, Do: fault})
			all, err := l.TryAcquireAll(t.Context(), keys)
			require.NoError(t, err)
			info, err := l.Inspect(t.Context(), "b")
			require.NoError(t, err)
			require.Equal(t, info.Token, all.Token("b"))
			require.NoError(t, all.Release())

			// What a late copy of the command takes is given back.
			require.NoError(t, m.Set("b", info.Owner))
			time.Sleep(defaultTTL / 2)
			require.False(t, m.Exists("b"))
		})
	}
}

// The key of a lock that the flow believes to hold is free, and so is taken with the others.
func TestReentrantAcquireAllAfterAnUnseenLoss(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		l := memLocker(t, m, Reentrant())
		outer := hold(t, l, "a")
		m.Del("a")
		require.NoError(t, l.DoAll(outer.Context(), []string{"a", "b"}, func(context.Context) error { return nil }))
		require.ErrorIs(t, outer.Release(), ErrLost)
		time.Sleep(time.Second)
		require.Empty(t, m.Keys())
	})
}

func TestLocksWithoutTokensKeepTheOuterClaim(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		l := memLocker(t, m)
		outer := hold(t, l, "outer", WithFencing())
		all, err := l.AcquireAll(outer.Context(), []string{"a", "b"})
		require.NoError(t, err)
		claim, _ := fencing.ClaimFrom(all.Context())
		require.Equal(t, outer.Claim(), claim)
	})
}
