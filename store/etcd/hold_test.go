package etcd

import (
	"context"
	"errors"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3client"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/internal/redistest"
)

// take takes a lock that must be free. It is released at the end of the test.
func take(t testing.TB, l *holdfast.Locker, key string, opts ...holdfast.Option) *holdfast.Lock {
	t.Helper()
	for {
		k, err := l.TryAcquire(t.Context(), key, opts...)
		if err == nil || !errors.Is(err, holdfast.ErrUnavailable) { // else a busy machine has not answered in time
			require.NoError(t, err)
			context.AfterFunc(t.Context(), func() { _ = k.Release() })
			return k
		}
	}
}

// lossOf waits until k is lost, and returns how.
func lossOf(t testing.TB, k *holdfast.Lock) *holdfast.LostError {
	t.Helper()
	select {
	case <-k.Context().Done():
	case <-time.After(patience):
		t.Fatal("it is not lost")
	}
	var lost *holdfast.LostError
	require.ErrorAs(t, context.Cause(k.Context()), &lost)
	return lost
}

// leaseOf returns the lease of k's key, and its length in seconds.
func leaseOf(t testing.TB, c *clientv3.Client, k *holdfast.Lock) (id clientv3.LeaseID, secs int64) {
	t.Helper()
	resp, err := c.Get(t.Context(), namesOf(holdfast.Lease{Key: k.Key(), Owner: k.Owner()}).own)
	require.NoError(t, err)
	require.Len(t, resp.Kvs, 1)
	id = clientv3.LeaseID(resp.Kvs[0].Lease)
	ttl, err := c.TimeToLive(t.Context(), id)
	require.NoError(t, err)
	return id, ttl.GrantedTTL
}

// A client without connections, for programs that have an etcd in them, does as well.
func TestInsideServer(t *testing.T) {
	e, stop := Serve()
	defer stop()
	c := v3client.New(e.Server)
	defer c.Close()
	l, err := New(c, quiet, holdfast.WithTTL(time.Minute), holdfast.WithRenewEvery(10*time.Millisecond))
	require.NoError(t, err)
	defer l.Close()
	k := take(t, l, "k")
	until := k.ValidUntil()
	redistest.Eventually(t, patience, "it is renewed", func() bool { return k.ValidUntil().After(until) })
	_, err = c.Delete(t.Context(), "", clientv3.WithPrefix())
	require.NoError(t, err)
	require.Equal(t, holdfast.LostGone, lossOf(t, k).Reason)
}

// What an operator does to a lock is a definite answer: it ends at the next renewal.
func TestTakenAway(t *testing.T) {
	t.Parallel()
	x := start(t, 1)
	c := x.client()
	l := x.locker(c, holdfast.WithTTL(time.Minute), holdfast.WithRenewEvery(50*time.Millisecond))
	for name, take := range map[string]func(k *holdfast.Lock){
		"delete": func(k *holdfast.Lock) {
			_, err := c.Delete(t.Context(), namesOf(holdfast.Lease{Key: k.Key(), Owner: k.Owner()}).own)
			require.NoError(t, err)
		},
		"revoke": func(k *holdfast.Lock) {
			id, _ := leaseOf(t, c, k)
			_, err := c.Revoke(t.Context(), id)
			require.NoError(t, err)
		},
	} {
		k, err := l.Acquire(t.Context(), name)
		require.NoError(t, err)
		other := x.locker(x.client())
		take(k)
		require.Equal(t, holdfast.LostGone, lossOf(t, k).Reason)
		require.ErrorIs(t, k.Release(), holdfast.ErrLost)
		k, err = other.TryAcquire(t.Context(), name)
		require.NoError(t, err)
		require.NoError(t, k.Release())
	}
}

// Who cannot be reached any more loses the lock by its own clock, before the key can go; and
// the next one has a greater token.
func TestPartition(t *testing.T) {
	t.Parallel()
	x := start(t, 1)
	f := newFaults()
	l := x.locker(f.client(x), holdfast.WithTTL(2*time.Second), holdfast.WithFencing())
	other := x.locker(x.client(), holdfast.WithTTL(2*time.Second), holdfast.WithFencing())
	k := take(t, l, "k")
	var wg sync.WaitGroup
	wg.Go(func() { // ends when it has had the lock
		next, err := other.Acquire(context.Background(), "k", holdfast.WithWait(patience))
		if !assert.NoError(t, err) {
			return
		}
		if k.Context().Err() == nil {
			t.Error("two have the lock")
		}
		if next.Token() <= k.Token() {
			t.Error("a token went back")
		}
		_ = next.Release()
	})
	heal := f.hang("")
	t.Cleanup(heal)
	require.Equal(t, holdfast.LostExpired, lossOf(t, k).Reason)
	wg.Wait()
	heal()
	require.ErrorIs(t, k.Release(), holdfast.ErrLost)
}

// An Extend gives the key another lease, and leaves no lease behind that nobody renews.
func TestExtend(t *testing.T) {
	t.Parallel()
	x := start(t, 1)
	c := x.client()
	l, other := x.locker(c, holdfast.WithTTL(5*time.Second), holdfast.WithFencing()), x.locker(c)
	k := take(t, l, "k")
	_, secs := leaseOf(t, c, k)
	require.EqualValues(t, 5, secs)
	for _, ttl := range []time.Duration{time.Minute, 3500 * time.Millisecond, 3 * time.Second, 30 * time.Second} {
		require.NoError(t, k.Extend(t.Context(), ttl))
		_, secs := leaseOf(t, c, k)
		require.EqualValues(t, seconds(ttl), secs)
		_, err := other.TryAcquire(t.Context(), "k")
		require.ErrorIs(t, err, holdfast.ErrNotAcquired)
		time.Sleep(200 * time.Millisecond)
		require.NoError(t, k.Err())
	}
	require.NoError(t, k.Release())
	require.ErrorIs(t, k.Extend(t.Context(), time.Minute), holdfast.ErrNotHeld)
	require.NoError(t, l.Close())
	redistest.Eventually(t, patience, "no lease is left", func() bool {
		leases, err := c.Leases(t.Context())
		return err == nil && len(leases.Leases) == 0
	})
}

// With WithMinHold the key stays after Release, for nobody.
func TestMinHold(t *testing.T) {
	redistest.Long(t)
	t.Parallel()
	x := start(t, 1)
	c := x.client()
	l := x.locker(c)
	k := take(t, l, "k", holdfast.WithMinHold(2*time.Second))
	start := time.Now()
	require.NoError(t, k.Release())
	require.ErrorIs(t, k.Release(), holdfast.ErrNotHeld)
	_, err := l.TryAcquire(t.Context(), "k")
	require.ErrorIs(t, err, holdfast.ErrNotAcquired)
	k, err = l.Acquire(t.Context(), "k", holdfast.WithWait(patience))
	require.NoError(t, err)
	require.Greater(t, time.Since(start), 2*time.Second)
	require.NoError(t, k.Release())
	require.Empty(t, x.keys(c))

	f := newFaults() // the answer to the release is lost
	l = x.locker(f.client(x))
	k = take(t, l, "k", holdfast.WithMinHold(4*time.Second))
	f.inject(1, puts, loseReply)
	require.NoError(t, k.Release())
	require.NoError(t, l.Close()) // which revokes the leases that nobody needs
	require.Len(t, x.keys(c), 1)
	redistest.Eventually(t, patience, "it ends by itself", func() bool { return len(x.keys(c)) == 0 })
}

// An Extend changes the lease of a key while renewals of the old one are under way. That is no loss.
func TestExtendWhileRenewed(t *testing.T) {
	t.Parallel()
	x := start(t, 1)
	l := x.locker(x.client(), holdfast.WithTTL(20*time.Second), holdfast.WithRenewEvery(time.Millisecond))
	k := take(t, l, "k")
	for i := range 100 {
		require.NoError(t, k.Extend(t.Context(), time.Duration(10+i%2)*time.Second))
	}
	require.NoError(t, k.Err())
	require.NoError(t, k.Release())
}
