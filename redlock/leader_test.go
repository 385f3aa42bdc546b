package redlock

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/internal/faultproxy"
	"github.com/holdfast-go/holdfast/internal/memredis"
)

// An announcement is renewed, restored and released with its lock.
func TestAnnouncementFollowsTheLock(t *testing.T) {
	virtual(t, 3, func(t *testing.T, x *fleet) {
		l, other := x.locker(), x.locker()
		require.NoError(t, l.Lead(t.Context(), "k", func(ctx context.Context) error {
			k := holdfast.LockFrom(ctx)
			for _, s := range x.servers {
				require.NoError(t, s.Admin().FlushDB(ctx).Err())
				time.Sleep(time.Minute) // virtual time
			}
			x.proxies[0].Down()
			got, err := other.Leader(ctx, "k")
			require.NoError(t, err)
			require.Equal(t, holdfast.Leader{Holder: "a", Owner: k.Owner(), Term: k.Token(), Announcement: "x\ny"}, got)
			return x.proxies[0].Up()
		}, holdfast.WithHolder("a"), holdfast.WithAnnounce("x\ny")))
		x.clean(5 * time.Second)
	})
}

func TestLeaderNeedsAQuorum(t *testing.T) {
	virtual(t, 3, func(t *testing.T, x *fleet) {
		l := x.locker()
		x.foreignLockOn(0)
		_, err := l.Leader(t.Context(), "k")
		require.ErrorIs(t, err, holdfast.ErrNotHeld)
		x.proxies[2].Down()
		_, err = l.Leader(t.Context(), "k")
		require.ErrorIs(t, err, holdfast.ErrUnavailable)
		require.ErrorContains(t, err, x.proxies[2].Addr())
		x.foreignLockOn(0, 1)
		x.servers.do(t, "set", "{k}:announcement", "x/12\nof another")
		got, err := l.Leader(t.Context(), "k")
		require.NoError(t, err)
		require.Equal(t, holdfast.Leader{Holder: "x/1", Owner: "x/1"}, got)
	})
}

// The one server that still has the record is heard though it answers last, and the others get it back.
func TestTickOutlivesRestarts(t *testing.T) {
	virtual(t, 3, func(t *testing.T, x *fleet) {
		tick := holdfast.ForTick(time.Now().Truncate(time.Millisecond))
		run := func() error { return x.locker().Do(t.Context(), "k", succeed, tick) }
		require.NoError(t, run())
		for _, spared := range []int{0, 1} {
			time.Sleep(time.Second)
			x.servers[1-spared].Restart()
			x.servers[2].Restart()
			time.Sleep(time.Hour)
			slow := x.proxies[spared:spared+1].always(faultproxy.Any(), faultproxy.HoldRequest())
			time.AfterFunc(150*time.Millisecond, slow.lift)
			require.ErrorIs(t, run(), holdfast.ErrNotAcquired)
		}
		time.Sleep(35*24*time.Hour - 2*time.Hour)
		x.proxies[0].Down()
		require.NoError(t, run(), "a repair does not prolong the record")
		x.proxies[1].Down()
		require.ErrorIs(t, run(), holdfast.ErrUnavailable)
	})
}

func TestTickIgnoresOneWrongClock(t *testing.T) {
	virtual(t, 3, func(t *testing.T, x *fleet) {
		s := storeOf(x.locker())
		for _, offset := range []time.Duration{time.Hour, -time.Hour} {
			x.servers[0].(*memredis.Server).SetClock(memredis.Clock{Rate: 1, Offset: offset})
			_, now, err := s.LastTick(t.Context(), "k")
			require.NoError(t, err)
			assert.WithinDuration(t, time.Now(), now, time.Second)
		}
	})
}

// leadsAndTicks uses the scripts of both, with the prefix "lock:".
func leadsAndTicks(t *testing.T, x *fleet, l *holdfast.Locker) {
	require.NoError(t, l.Lead(t.Context(), "k", func(ctx context.Context) error {
		renewed(t, 1, holdfast.LockFrom(ctx))
		got, err := l.Leader(ctx, "k")
		require.NoError(t, err)
		require.Equal(t, "here", got.Announcement)
		return nil
	}, holdfast.WithAnnounce("here")))
	s := storeOf(l)
	require.NoError(t, s.RecordTick(t.Context(), "lock:k", time.Now(), 100*time.Millisecond))
	_, _, err := s.LastTick(t.Context(), "lock:k")
	require.NoError(t, err)
	x.clean(patience)
}

// A follower and Leaders notice within a second that a key was freed without a message.
func TestFollowerNoticesAFreeKey(t *testing.T) {
	virtual(t, 3, func(t *testing.T, x *fleet) {
		x.foreignLockOn(0, 1, 2)
		follower, watcher, leads := x.locker(), x.locker(), make(chan struct{})
		go func() { // ends with the test
			_ = follower.Lead(t.Context(), "k", func(ctx context.Context) error { close(leads); <-ctx.Done(); return nil })
		}()
		var deleted time.Time
		for leader := range watcher.Leaders(t.Context(), "k") { //nolint:errcheck // The test does not check the iterator's errors.
			if leader.Holder != "x/1" {
				break
			}
			time.Sleep(2100 * time.Millisecond)
			x.servers.do(t, "del", "k")
			deleted = time.Now()
		}
		<-leads
		require.Less(t, time.Since(deleted), time.Second)
	})
}
