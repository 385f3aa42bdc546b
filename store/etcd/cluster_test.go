package etcd

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/internal/redistest"
)

// leader returns the member that leads.
func (x *cluster) leader(c *clientv3.Client) (found *member) {
	x.t.Helper()
	redistest.Eventually(x.t, patience, "the cluster has a leader", func() bool {
		for _, m := range x.members {
			ctx, cancel := context.WithTimeout(context.Background(), time.Second)
			s, err := c.Status(ctx, m.host)
			cancel()
			if err == nil && s.Leader == s.Header.MemberId {
				found = m
				return true
			}
		}
		return false
	})
	return found
}

// A lock outlives the leader, and any minority, whatever its holder is doing.
func TestLeaderDies(t *testing.T) {
	redistest.Long(t)
	t.Parallel()
	x := start(t, 3)
	c := x.client()
	l, other := x.locker(c, holdfast.WithTTL(12*time.Second), holdfast.WithFencing()), x.locker(x.client(), holdfast.WithFencing())
	last := take(t, l, "last")
	for range 3 {
		k := take(t, l, "k")
		m := x.leader(c)
		m.Kill()
		until := k.ValidUntil()
		redistest.Eventually(t, patience, "it is renewed", func() bool { return k.ValidUntil().After(until.Add(time.Second)) })
		require.NoError(t, k.Err())
		_, err := other.TryAcquire(t.Context(), "k")
		require.ErrorIs(t, err, holdfast.ErrNotAcquired)
		require.NoError(t, k.Release())
		next := take(t, other, "k")
		require.Greater(t, next.Token(), k.Token())
		require.NoError(t, next.Release())
		m.start()
		m.ready()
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
	c := x.client()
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
				k, err := others.Acquire(ctx, key, holdfast.WithWait(time.Hour))
				if err != nil {
					return
				}
				if held[j].Err() == nil {
					t.Errorf("%s has two holders", key)
				}
				_ = k.Release()
			})
		}
		m := x.leader(c)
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
	c := x.client()
	l, other := x.locker(c, holdfast.WithTTL(10*time.Second)), x.locker(x.client())
	for i := range 3 {
		key := fmt.Sprint("k", i)
		k := take(t, l, key)
		got := make(chan error, 1)
		go func() { // ends when it has had the lock
			next, err := other.Acquire(context.Background(), key, holdfast.WithWait(patience))
			if err == nil {
				err = next.Release()
			}
			got <- err
		}()
		redistest.Eventually(t, patience, "it waits", func() bool { return len(x.keys(x.client())) == 2 })
		m := x.leader(c)
		m.Kill()
		require.NoError(t, k.Release())
		require.NoError(t, <-got)
		k, err := l.Acquire(t.Context(), key, holdfast.WithWait(patience))
		require.NoError(t, err)
		require.NoError(t, k.Release())
		m.start()
		m.ready()
	}
	require.Empty(t, x.keys(x.client()))
}

// A member that accepts requests and answers none costs no lock, and little time.
func TestMemberHangs(t *testing.T) {
	redistest.Long(t)
	t.Parallel()
	x := start(t, 3)
	f := newFaults()
	c := x.client()
	const ttl = 6 * time.Second
	l := x.locker(f.client(x), holdfast.WithTTL(ttl))
	held := take(t, l, "held")
	follower := x.members[0]
	if x.leader(c) == follower {
		follower = x.members[1]
	}
	for i, m := range []*member{x.leader(c), follower} {
		for range 2 * len(x.members) { // until there is a connection to each
			require.NoError(t, take(t, l, "k").Release())
		}
		heal := f.hang(m.host)
		t.Cleanup(heal)
		for j := range 4 {
			key := fmt.Sprint("k", i, j)
			k, err := l.Acquire(t.Context(), key, holdfast.WithWait(patience))
			require.NoError(t, err)
			require.NoError(t, k.Release())
		}
		time.Sleep(ttl) // longer than it was valid at first
		require.NoError(t, held.Err())
		heal()
	}
	require.NoError(t, held.Release())
	redistest.Eventually(t, patience, "nothing is left", func() bool { return len(x.keys(x.client())) == 0 })
}

// Without a majority nobody gets a lock, and who has one keeps it until its validity ends.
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
	require.Equal(t, holdfast.LostExpired, lossOf(t, k).Reason)
	x.members[0].start()
	k, err = l.Acquire(t.Context(), "other", holdfast.WithWait(patience))
	require.NoError(t, err)
	require.NoError(t, k.Release())
}

// A renewal that gives a lock a new lease, as after an election, does not take away what an Extend has given it.
func TestRenewalSparesExtend(t *testing.T) {
	t.Parallel()
	x := start(t, 1)
	c := x.client()
	s := newStore(c)
	defer s.Drain(time.Second)
	l := holdfast.Lease{Key: "k", Owner: "x/1", TTL: 3 * time.Second}
	_, err := s.Acquire(t.Context(), holdfast.Request{Lease: l})
	require.NoError(t, err)
	seen, err := c.Get(t.Context(), namesOf(l).own)
	require.NoError(t, err)
	long := l
	long.TTL = time.Minute
	require.NoError(t, s.Extend(t.Context(), long))
	r := &renewal{store: s, term: new(atomic.Uint64)}
	require.ErrorIs(t, r.replaceOne(t.Context(), l, seen.Kvs[0], false), errMoved)
	now, err := c.Get(t.Context(), namesOf(l).own)
	require.NoError(t, err)
	left, err := c.TimeToLive(t.Context(), clientv3.LeaseID(now.Kvs[0].Lease))
	require.NoError(t, err)
	require.Greater(t, left.TTL, int64(50))
}

// Both a renewal and an Extend may give a lock another lease at the same time. It keeps one of them.
func TestRelettingAtOnce(t *testing.T) {
	t.Parallel()
	x := start(t, 1)
	s := newStore(x.client())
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
