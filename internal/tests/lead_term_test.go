package tests

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	. "github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/fencing"
)

// The test takes all but a minute off the counter's time, in place of waiting for a week.
func TestTermOutlastsTheWeekOfItsCounter(t *testing.T) {
	const counter = "{k}:fence"
	endpointBubble(t, func(t *testing.T, e *endpoint) {
		l, admin := e.process(WithFencing(fencing.ClockFloor)), e.server().Admin()
		require.NoError(t, l.Lead(t.Context(), "k", func(ctx context.Context) error {
			term, _ := fencing.FromContext(ctx)
			assert.True(t, admin.PExpire(ctx, counter, time.Minute).Val())
			time.Sleep(2*time.Minute + time.Second) // The term ends between two renewals.
			leader, err := l.Leader(ctx, "k")
			assert.NoError(t, err)
			assert.Equal(t, term, leader.Term)
			return nil
		}))

		left := admin.PTTL(t.Context(), counter).Val()
		require.Positive(t, left, "the counter must expire")
		time.Sleep(time.Minute)
		require.Equal(t, left-time.Minute, admin.PTTL(t.Context(), counter).Val(), "nobody keeps it after the term")
	})
}

// The function goes on after the loss, and the counter is gone too.
func TestDeposedLeaderLeavesTheCounterAlone(t *testing.T) {
	ownConnectionsBubble(t, func(t *testing.T, e *endpoint) {
		l, admin := e.process(WithFencing(fencing.ClockFloor)), e.server().Admin()
		ctx, cancel := context.WithCancel(t.Context())
		err := l.Lead(ctx, "k", func(ctx context.Context) error {
			defer cancel()
			assert.NoError(t, admin.Set(ctx, "k", "other/1", 0).Err())
			<-ctx.Done()
			assert.NoError(t, admin.Del(t.Context(), "{k}:fence").Err())
			time.Sleep(time.Minute)
			assert.Zero(t, admin.Exists(t.Context(), "{k}:fence").Val())
			return nil
		})
		require.ErrorIs(t, err, ErrLost)
	})
}

// A new primary gets a leader's lock before its term and announcement, and no message follows those.
func TestLeadersCatchesUpWithARestoredTerm(t *testing.T) {
	ownConnectionsBubble(t, func(t *testing.T, e *endpoint) {
		leader, follower, admin := e.process(), e.process(), e.server().Admin()
		require.NoError(t, leader.Lead(t.Context(), "k", func(ctx context.Context) error {
			time.Sleep(time.Second)
			require.EqualValues(t, 1, admin.Del(ctx, "{k}:about").Val()) // The next renewal writes it again.
			var seen []Leader
			for current, err := range follower.Leaders(timeoutAfter(t, 15*time.Second), "k") {
				require.NoError(t, err)
				seen = append(seen, current)
			}
			require.Len(t, seen, 2)
			require.Zero(t, seen[0].Term)
			require.Equal(t, LockFrom(ctx).Token(), seen[1].Term)
			require.Equal(t, "10.0.0.7:8080", seen[1].Announcement)
			return nil
		}, WithAnnounce("10.0.0.7:8080")))
	})
}

func TestCancellationDoesNotRaiseTheMaxHoldOfALeader(t *testing.T) {
	fakeBubble(t, func(t *testing.T, s *fakeStore) {
		require.Error(t, fakeLocker(t, s).Lead(cancelledAfter(t, time.Second), "k", func(context.Context) error {
			time.Sleep(time.Minute + defaultTTL + defaultHold)
			require.Zero(t, s.server.left("k"))
			return nil
		}, WithMaxHold(time.Minute)))
	})
}

func TestCanceledLeaderCannotExtendItsHold(t *testing.T) {
	fakeBubble(t, func(t *testing.T, s *fakeStore) {
		losses := make(chan error, 1)
		l := fakeLocker(t, s, onLoss(func(_ string, err error) { losses <- err }))
		require.Error(t, l.Lead(cancelledAfter(t, time.Second), "k", func(ctx context.Context) error {
			<-ctx.Done()
			time.Sleep(time.Second)
			require.NoError(t, LockFrom(ctx).Extend(t.Context(), time.Hour))
			time.Sleep(defaultMaxHold)
			require.Len(t, losses, 1)
			requireError(t, <-losses, ErrMaxHold, "the leader's function has not returned")
			return nil
		}))
	})
}
