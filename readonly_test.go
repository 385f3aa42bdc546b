package holdfast

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast/internal/redistest"
)

// After a failover pooled connections may lead to the old primary, a read-only replica that does not
// know the lock. What it says of the lock is no answer: nothing is lost, and nothing is released.
func TestReplicaDoesNotTellOfLoss(t *testing.T) {
	t.Parallel()
	s := redistest.Start(t)
	admin := s.Admin()
	l := newTestLocker(t, s.Client())
	k := hold(t, l, "k")
	theirs := hold(t, l, "theirs")

	require.NoError(t, admin.ReplicaOf(t.Context(), "127.0.0.1", "1").Err())
	require.NoError(t, admin.ConfigSet(t.Context(), "replica-read-only", "no").Err())
	require.NoError(t, admin.Del(t.Context(), "k").Err())
	require.NoError(t, admin.Set(t.Context(), "theirs", "somebody/1", 0).Err())
	require.NoError(t, admin.ConfigSet(t.Context(), "replica-read-only", "yes").Err())

	store := l.store
	for _, lock := range []*Lock{k, theirs} {
		lease := Lease{Key: lock.Key(), Owner: lock.Owner(), TTL: defaultTTL}
		for name, err := range map[string]error{
			"renew": store.Renew(t.Context(), []Lease{lease})[0], "extend": store.Extend(t.Context(), lease),
			"release": store.Release(t.Context(), lease), "detach": l.redis.Detach(t.Context(), lease, ""),
		} {
			require.ErrorContains(t, err, "READONLY", "%s %s", name, lock.Key())
			require.NotErrorIs(t, err, ErrLost, "%s %s", name, lock.Key())
		}
		require.NoError(t, lock.Err(), lock.Key())
	}
	_, err := l.Attach(t.Context(), "k", k.Owner())
	require.ErrorIs(t, err, ErrUnavailable)

	require.NoError(t, admin.ReplicaOf(t.Context(), "NO", "ONE").Err())
	require.ErrorIs(t, k.Release(), ErrLost, "a primary knows")
}
