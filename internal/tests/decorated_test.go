package tests

import (
	"testing"
	"time"

	"github.com/alicebob/miniredis/v2"
	"github.com/stretchr/testify/require"

	. "github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/internal/faultproxy"
	"github.com/holdfast-go/holdfast/store"
)

// decoratedStore wraps the store of another Locker, as for metrics.
type decoratedStore struct {
	store.Store
	store.CallChecker
}

func TestAcknowledgedRenewalsOnADecoratedStore(t *testing.T) {
	networkBubble(t, func(t *testing.T, _ *miniredis.Miniredis, n *network) {
		acknowledgedBy := func(replicas int64) *faultproxy.Handle {
			return n.Inject(faultproxy.Rule{Match: faultproxy.Command("WAIT"), Do: faultproxy.Raw(faultproxy.IntReply(replicas))})
		}
		replica := acknowledgedBy(1)
		inner := newTestLocker(t, n.client(t))
		l, err := NewWithStore(&decoratedStore{inner.Store(), inner.Store().(store.CallChecker)}, WithLogger(inner.Logger()))
		require.NoError(t, err)
		defer l.Close()
		k := hold(t, l, "k", WithReplicas(1, time.Second), WithAcknowledgedRenewals())
		staysHeld(t, 2*defaultTTL, k)

		acknowledgedBy(0)
		replica.Remove()
		require.ErrorAs(t, k.Extend(t.Context(), defaultTTL), new(*ReplicaError))
		time.Sleep(defaultTTL)
		require.ErrorIs(t, k.Err(), ErrLost)
	})
}
