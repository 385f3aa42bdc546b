package etcd

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/internal/redistest"
	"github.com/holdfast-go/holdfast/store/internal/storetest"
)

// leader returns the index of the member that leads.
func (x *cluster) leader() (i int) {
	x.t.Helper()
	redistest.Eventually(x.t, patience, "the cluster has a leader", func() bool {
		i = slices.IndexFunc(x.members, func(m *member) bool {
			ctx, cancel := context.WithTimeout(context.Background(), time.Second)
			defer cancel()
			s, err := x.admin.Status(ctx, m.host)
			return err == nil && s.Leader == s.Header.MemberId
		})
		return i >= 0
	})
	return i
}

// A lock outlives the leader, and any minority, whatever its holder is doing.
func TestLeaderDies(t *testing.T) {
	redistest.Long(t)
	t.Parallel()
	x := start(t, 3)
	l, other := x.locker(x.client(), holdfast.WithTTL(12*time.Second), holdfast.WithFencing()), x.locker(x.client(), holdfast.WithFencing())
	last := take(t, l, "last")
	for range 3 {
		k := take(t, l, "k")
		m := x.members[x.leader()]
		m.Kill()
		storetest.AwaitRenewal(t, k.ValidUntil().Add(time.Second), k)
		storetest.RequireHeld(t, other, "k")
		require.NoError(t, k.Release())
		next := take(t, other, "k")
		require.Greater(t, next.Token(), k.Token())
		require.NoError(t, next.Release())
		m.restart()
	}
	require.NoError(t, last.Err())
	require.NoError(t, last.Release())
}

// A leader that was stopped, and goes on, ends leases that its successor has renewed. Nobody gets a lock by that
// whose holder trusts in it.
func TestDeposedLeader(t *testing.T) {
	redistest.Long(t)
	t.Parallel()
	const rounds, locks, ttl = 2, 20, 4 * time.Second
	x := start(t, 3)
	l, others := x.locker(x.client(), holdfast.WithTTL(ttl)), x.locker(x.client(), holdfast.WithTTL(ttl))
	kept := 0
	for i := 0; i < rounds || kept == 0 && i < 4*rounds; i++ { // a busy machine may lose them all by itself
		ctx, cancel := context.WithCancel(t.Context())
		var wg sync.WaitGroup
		held := make([]*holdfast.Lock, locks)
		for j := range held {
			key := fmt.Sprint("k", i, "-", j)
			held[j] = take(t, l, key)
			wg.Go(func() { // ended by cancel, or when it has had the lock
				if k, err := others.Acquire(ctx, key, holdfast.WithWait(time.Hour)); err == nil {
					assert.Error(t, held[j].Err(), "%s has two holders", key)
					_ = k.Release()
				}
			})
		}
		m := x.members[x.leader()]
		m.Stop()
		time.Sleep(2 * ttl)
		m.Cont()
		time.Sleep(ttl)
		for _, k := range held {
			if k.Err() == nil {
				kept++
			}
		}
		cancel()
		wg.Wait()
		for _, k := range held {
			_ = k.Release() // which some have lost
		}
	}
	require.NotZero(t, kept, "or nothing was tried")
}

// A lock is taken, waited for and given back while the leader dies.
func TestLeaderDiesWhileAsked(t *testing.T) {
	redistest.Long(t)
	t.Parallel()
	x := start(t, 3)
	l, other := x.locker(x.client(), holdfast.WithTTL(10*time.Second)), x.locker(x.client())
	for i := range 3 {
		key := fmt.Sprint("k", i)
		k := take(t, l, key)
		got := storetest.StartWaiter(t, other, key)
		x.awaitKeys(2, "it waits")
		m := x.members[x.leader()]
		m.Kill()
		require.NoError(t, k.Release())
		require.NoError(t, <-got)
		require.NoError(t, storetest.Acquire(t, l, key).Release())
		m.restart()
	}
	require.Empty(t, x.keys())
}

// A member that accepts requests and answers none costs no lock, and keeps nobody from one.
func TestMemberHangs(t *testing.T) {
	redistest.Long(t)
	t.Parallel()
	x := start(t, 3)
	f := x.faults()
	const ttl = 20 * time.Second
	l := x.locker(f.client(), holdfast.WithTTL(ttl), holdfast.WithRenewEvery(time.Second))
	held := take(t, l, "held")
	leader := x.leader()
	follower := (leader + 1) % len(x.members)
	for _, i := range []int{leader, follower} {
		for range 2 * len(x.members) { // until there is a connection to each
			require.NoError(t, take(t, l, "k").Release())
		}
		heal := f.network[i : i+1].Hang(t)
		for j := range 4 {
			key := fmt.Sprint("k", i, j)
			require.NoError(t, storetest.Acquire(t, l, key).Release())
		}
		storetest.AwaitRenewal(t, time.Now().Add(ttl), held)
		heal()
	}
	require.NoError(t, held.Release())
	x.awaitKeys(0, "nothing is left")
}

// Without a majority nobody gets a lock, and a holder keeps its own until its validity ends.
func TestNoMajority(t *testing.T) {
	redistest.Long(t)
	t.Parallel()
	x := start(t, 3)
	l := x.locker(x.client(), holdfast.WithTTL(6*time.Second))
	k := take(t, l, "k")
	x.members[0].Kill()
	x.members[1].Kill()
	_, err := l.TryAcquire(t.Context(), "other")
	require.ErrorIs(t, err, holdfast.ErrUnavailable)
	require.NotErrorIs(t, err, holdfast.ErrNotAcquired)
	require.Equal(t, holdfast.LostExpired, storetest.AwaitLoss(t, k).Reason)
	x.members[0].start()
	require.NoError(t, storetest.Acquire(t, l, "other").Release())
}

// A renewal that gives a lock a new lease, as after an election, does not take away what an Extend has given it.
func TestRenewalSparesExtend(t *testing.T) {
	t.Parallel()
	x := start(t, 1)
	s := bareStore(t, x.client())
	defer s.Drain(time.Second)
	l := holdfast.Lease{Key: "k", Owner: "x/1", TTL: 30 * time.Second}
	_, err := s.Acquire(t.Context(), holdfast.Request{Lease: l})
	require.NoError(t, err)
	seen, err := x.admin.Get(t.Context(), namesOf(l).own)
	require.NoError(t, err)
	long := l
	long.TTL = time.Minute
	require.NoError(t, s.Extend(t.Context(), long))
	r := &renewal{etcdStore: s, term: new(atomic.Uint64)}
	require.ErrorIs(t, r.replaceOne(t.Context(), l, seen.Kvs[0], false), errMoved)
	require.EqualValues(t, seconds(long.TTL), x.leaseOf(namesOf(l).own).GrantedTTL)
}

// Both a renewal and an Extend may give a lock another lease at the same time. It keeps one of them.
func TestConcurrentLeaseChanges(t *testing.T) {
	t.Parallel()
	x := start(t, 1)
	s := bareStore(t, x.client())
	defer s.Drain(time.Second)
	l := holdfast.Lease{Key: "k", Owner: "x/1", TTL: 10 * time.Second}
	_, err := s.Acquire(t.Context(), holdfast.Request{Lease: l})
	require.NoError(t, err)
	for range 30 {
		var wg sync.WaitGroup
		for i := range 8 {
			other := l
			other.TTL = time.Duration(10+i) * time.Second
			wg.Go(func() { // ends with the answers
				assert.NoError(t, s.Extend(t.Context(), other))
			})
		}
		wg.Wait()
	}
	time.Sleep(200 * time.Millisecond) // leases that nobody needs are revoked in the background
	require.NoError(t, s.Renew(t.Context(), []holdfast.Lease{l})[0])
	require.NoError(t, s.Release(t.Context(), l))
}
