package holdfast

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/alicebob/miniredis/v2"
	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast/internal/faultproxy"
	"github.com/holdfast-go/holdfast/internal/redistest"
)

// acknowledged waits until a write is acknowledged by a replica.
func acknowledged(t *testing.T, primary *redistest.Server) {
	t.Helper()
	conn := primary.Admin().Conn()
	defer func() { _ = conn.Close() }()
	redistest.Eventually(t, patience, "a replica acknowledges a write", func() bool {
		return conn.Set(t.Context(), "probe", "", time.Millisecond).Err() == nil &&
			conn.Wait(t.Context(), 1, 100*time.Millisecond).Val() == 1
	})
}

// Too few acknowledgements give the lock back, and say how many came.
func TestReplicasAcknowledge(t *testing.T) {
	primary := parallelServer(t)
	replica := redistest.Start(t, redistest.ReplicaOf(primary))
	acknowledged(t, primary)
	enough, few := WithReplicas(1, 10*time.Second), WithReplicas(1, 50*time.Millisecond)
	for _, opts := range [][]Option{nil, {WithFencing()}} {
		l := newTestLocker(t, primary.Client(), append(opts, WithTTL(time.Hour))...)
		k := hold(t, l, "k", enough)
		require.Equal(t, k.Owner(), replica.Admin().Get(t.Context(), "k").Val())
		require.NoError(t, k.Release())

		replica.Stop()
		_, err := l.Acquire(t.Context(), "k", few)
		lack := errorAs[*ReplicaError](t, err)
		require.Equal(t, ReplicaError{Acked: 0, Wanted: 1}, *lack)
		require.ErrorIs(t, err, ErrUnavailable)
		absent(t, primary, "k")
		replica.Cont()
		require.NoError(t, hold(t, l, "k", enough).Release())
	}
	l := newTestLocker(t, primary.Client(), WithReplicas(2, 200*time.Millisecond))
	redistest.Eventually(t, patience, "the one replica is counted", func() bool {
		_, err := l.Acquire(t.Context(), "k")
		return strings.Contains(errorAs[*ReplicaError](t, err).Error(), "1 of 2 replicas")
	})
}

// After a failover pooled connections may lead to the old primary, a read-only replica that does not
// know the lock. What it says of the lock is no answer: nothing is lost, and nothing is released.
func TestReplicaDoesNotTellOfLoss(t *testing.T) {
	s := parallelServer(t)
	admin := s.Admin()
	l := newTestLocker(t, s.Client())
	k := hold(t, l, "k")
	theirs := hold(t, l, "theirs")

	require.NoError(t, admin.ReplicaOf(t.Context(), "127.0.0.1", fmt.Sprint(redistest.FreePort(t))).Err())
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
	attach(t.Context(), l, "k", k.Owner()).fails(t, ErrUnavailable)

	require.NoError(t, admin.ReplicaOf(t.Context(), "NO", "ONE").Err())
	require.ErrorIs(t, k.Release(), ErrLost, "a primary knows")
}

// What an attempt with too few acknowledgements does about it never hits the lock
// that a later attempt of the same Acquire has been granted.
func TestLateCleanUpOfReplicas(t *testing.T) {
	networkBubble(t, func(t *testing.T, m *miniredis.Miniredis, n *network) {
		waits := faultproxy.Command("WAIT")
		hung := n.onNext(waits, faultproxy.HoldReply()) // which is that of a server without replicas
		acked := n.Inject(faultproxy.Rule{Match: waits, Do: faultproxy.Raw(faultproxy.IntReply(1))})
		client := n.client(t, func(o *redis.Options) { o.ReadTimeout = -1 })
		k := hold(t, newTestLocker(t, client, WithTTL(time.Hour), WithReplicas(1, 500*time.Millisecond)), "k")
		require.Equal(t, 1, hung.Fired())
		require.Positive(t, acked.Fired())
		hung.Release() // the first attempt goes on, and has too few acknowledgements
		time.Sleep(20 * time.Second)
		requireOwner(t, m, k)
		releaseHeld(t, k)
	})
}

// A timeout of WithReplicas longer than the limit of a plain attempt is waited for.
func TestReplicasLongTimeout(t *testing.T) {
	networkBubble(t, func(t *testing.T, m *miniredis.Miniredis, n *network) {
		n.Inject(faultproxy.Rule{Match: faultproxy.Command("WAIT"), Do: faultproxy.Raw(faultproxy.IntReply(1))})
		far := n.memory.NewProxy(t, n.Addr())
		far.Inject(faultproxy.Rule{Match: faultproxy.Command("WAIT"), Do: faultproxy.Delay(attemptLimit + time.Second)})
		client := n.client(t, func(o *redis.Options) { o.Addr = far.Addr() })
		k := tryAcquire(t.Context(), newTestLocker(t, client, WithReplicas(1, attemptLimit+3*time.Second)), "k").lock(t)
		require.NoError(t, k.Release())
	})
}

// A wrapped client cannot be asked for its servers, and WithReplicas says so
// before anything is sent.
func TestReplicasOfUnknownClient(t *testing.T) {
	s := parallelServer(t)
	l := newTestLocker(t, struct{ redis.UniversalClient }{s.Client()})
	s.ResetStats()
	acquire(t.Context(), l, "k", WithReplicas(1, time.Second)).fails(t, ErrInvalid)
	stats := s.CommandStats()
	require.Zero(t, stats["eval"]+stats["evalsha"]+stats["set"])
}
