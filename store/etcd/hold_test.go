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
	"github.com/holdfast-go/holdfast/store/internal/storetest"
)

// A client without connections, for programs that have an etcd in them, does as well.
func TestInsideServer(t *testing.T) {
	e, stop := Serve()
	defer stop()
	c := v3client.New(e.Server)
	defer c.Close()
	l, err := New(c, storetest.Quiet, holdfast.WithTTL(time.Minute), holdfast.WithRenewEvery(10*time.Millisecond))
	require.NoError(t, err)
	defer l.Close()
	k := take(t, l, "k")
	storetest.AwaitRenewal(t, k.ValidUntil(), k)
	_, err = c.Delete(t.Context(), "", clientv3.WithPrefix())
	require.NoError(t, err)
	require.Equal(t, holdfast.LostGone, storetest.AwaitLoss(t, k).Reason)
}

// What an operator does to a lock is a definite answer: it ends at the next renewal.
func TestTakenAway(t *testing.T) {
	t.Parallel()
	x := start(t, 1)
	c := x.client()
	l := x.locker(c, holdfast.WithTTL(time.Minute), holdfast.WithRenewEvery(50*time.Millisecond))
	for name, takeAway := range map[string]func(k *holdfast.Lock) (any, error){
		"delete": func(k *holdfast.Lock) (any, error) { return c.Delete(t.Context(), keyOf(k)) },
		"revoke": func(k *holdfast.Lock) (any, error) { return c.Revoke(t.Context(), x.leaseOf(keyOf(k)).ID) },
	} {
		k, other := take(t, l, name), x.locker(x.client())
		_, err := takeAway(k)
		require.NoError(t, err)
		require.Equal(t, holdfast.LostGone, storetest.AwaitLoss(t, k).Reason)
		require.ErrorIs(t, k.Release(), holdfast.ErrLost)
		require.NoError(t, take(t, other, name).Release())
	}
}

// A holder that is cut off loses the lock by its own clock, before the key can go; and
// the next one has a greater token.
func TestPartition(t *testing.T) {
	t.Parallel()
	x := start(t, 1)
	f := x.faults()
	l := x.locker(f.client(), holdfast.WithTTL(2*time.Second), holdfast.WithFencing())
	other := x.locker(x.client(), holdfast.WithTTL(2*time.Second), holdfast.WithFencing())
	k := take(t, l, "k")
	var wg sync.WaitGroup
	wg.Go(func() { // ends when it has had the lock
		next, err := other.Acquire(context.Background(), "k", holdfast.WithWait(patience))
		if !assert.NoError(t, err) {
			return
		}
		assert.Error(t, k.Err(), "two have the lock")
		assert.Greater(t, next.Token(), k.Token())
		_ = next.Release()
	})
	heal := f.network.Hang(t)
	require.Equal(t, holdfast.LostExpired, storetest.AwaitLoss(t, k).Reason)
	wg.Wait()
	heal()
	redistest.Eventually(t, patience, "Release is answered", func() bool { return errors.Is(k.Release(), holdfast.ErrLost) })
}

// An Extend gives the key another lease, and leaves no lease behind that nobody renews.
func TestExtend(t *testing.T) {
	t.Parallel()
	x := start(t, 1)
	f := x.faults()
	granted := f.inject(1000, grants, pass)
	l, other := x.locker(f.client(), holdfast.WithTTL(5*time.Minute), holdfast.WithFencing()), x.locker(x.client())
	k := take(t, l, "k")
	require.EqualValues(t, 300, x.leaseOf(keyOf(k)).GrantedTTL)
	ttls := []time.Duration{time.Hour, 3*time.Minute + 500*time.Millisecond, 3 * time.Minute, 30 * time.Second}
	for _, ttl := range ttls {
		require.NoError(t, k.Extend(t.Context(), ttl))
		require.EqualValues(t, seconds(ttl), x.leaseOf(keyOf(k)).GrantedTTL)
		storetest.RequireHeld(t, other, "k")
		time.Sleep(200 * time.Millisecond)
		require.NoError(t, k.Err())
	}
	require.NoError(t, k.Release())
	require.ErrorIs(t, k.Extend(t.Context(), time.Minute), holdfast.ErrNotHeld)
	require.NoError(t, l.Close())
	x.awaitLeases(func() int { return int(granted.hits.Load()) - 1 - len(ttls) }) // a slow grant is sent again
}

// With WithMinHold the key stays after Release, for nobody.
func TestMinHold(t *testing.T) {
	redistest.Long(t)
	t.Parallel()
	x := start(t, 1)
	l := x.locker(x.client())
	start := time.Now()
	k := take(t, l, "k", holdfast.WithMinHold(2*time.Second))
	require.NoError(t, k.Release())
	require.ErrorIs(t, k.Release(), holdfast.ErrNotHeld)
	k = storetest.Acquire(t, l, "k")
	require.Greater(t, time.Since(start), 2*time.Second)
	require.NoError(t, k.Release())
	require.Empty(t, x.keys())

	f := x.faults() // the answer to the release is lost
	l = x.locker(f.client())
	k = take(t, l, "k", holdfast.WithMinHold(time.Hour))
	f.inject(1, puts, loseReply)
	require.NoError(t, k.Release())
	storetest.RequireHeld(t, l, "k")
	require.NoError(t, l.Close()) // which revokes the leases that nobody needs
	require.Len(t, x.keys(), 1)
	require.InDelta(t, time.Hour.Seconds(), x.leaseOf(keyOf(k)).GrantedTTL, patience.Seconds(), "it ends by itself")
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
