package tests

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	. "github.com/holdfast-go/holdfast"
)

// The drift of a call counts for its grant, its renewals and its Extends.
func TestDriftOfCall(t *testing.T) {
	fakeBubble(t, func(t *testing.T, s *fakeStore) {
		l := fakeLocker(t, s, WithTTL(10*time.Second), WithDrift(0.125, 0))
		require.Equal(t, 7750*time.Millisecond, time.Until(hold(t, l, "a").ValidUntil()))
		k := hold(t, l, "b", WithDrift(0.25, time.Second))
		require.Equal(t, 5500*time.Millisecond, time.Until(k.ValidUntil()))
		time.Sleep(time.Minute)
		renewals := s.got("renew")
		require.Equal(t, 5500*time.Millisecond, k.ValidUntil().Sub(renewals[len(renewals)-1].at))
		require.NoError(t, k.Extend(t.Context(), 4*time.Second))
		require.Equal(t, 1600*time.Millisecond, time.Until(k.ValidUntil()))
		require.ErrorIs(t, k.Extend(t.Context(), time.Second), ErrInvalid, "less than the drift")
	})
}

// validUntil counts from before the command was sent, with drift and margin.
func TestValidUntilOfLock(t *testing.T) {
	fakeBubble(t, func(t *testing.T, s *fakeStore) {
		s.inject("acquire", delayRequest(500*time.Millisecond))
		l := fakeLocker(t, s, WithTTL(10*time.Second))
		for _, c := range []struct {
			opts  []Option
			valid time.Duration
		}{
			{nil, 8898 * time.Millisecond},
			{[]Option{WithMargin(0)}, 9898 * time.Millisecond},
			{[]Option{WithMargin(5 * time.Second)}, 4898 * time.Millisecond},
			{[]Option{WithTTL(20 * time.Second)}, 17798 * time.Millisecond},
			{[]Option{WithMaxHold(2 * time.Second)}, 2500 * time.Millisecond},
		} {
			sent := time.Now()
			k := hold(t, l, "k", c.opts...)
			require.Equal(t, c.valid, k.ValidUntil().Sub(sent))
			require.NoError(t, k.Err())
			_ = k.Release()
		}
	})
}

// What an earlier try of the same owner had taken has less than a TTL left. It is renewed unless that is nearly all.
func TestValidUntilOfRepeatedTry(t *testing.T) {
	fakeBubble(t, func(t *testing.T, s *fakeStore) {
		l := fakeLocker(t, s, WithTTL(10*time.Second), WithoutRenewal(), WithMargin(0))
		s.inject("acquire", leftOfLease(9500*time.Millisecond))
		require.Equal(t, 9398*time.Millisecond, time.Until(hold(t, l, "a").ValidUntil()))
		require.Zero(t, s.count("renew"))
		s.inject("acquire", leftOfLease(8*time.Second))
		require.Equal(t, 9898*time.Millisecond, time.Until(hold(t, l, "b").ValidUntil()))
		require.Equal(t, 1, s.count("renew"))
	})
}

// Settings at the very bounds give a lock. Those beyond them are in the root's options_test.go.
func TestSettingsAtTheBounds(t *testing.T) {
	fakeBubble(t, func(t *testing.T, s *fakeStore) {
		l := fakeLocker(t, s)
		sec := WithTTL(time.Second)
		left := validityOf(time.Second, 100*time.Millisecond)
		for _, opts := range [][]Option{
			{sec, WithMargin(988*time.Millisecond - 1), WithoutRenewal()}, {sec, WithRenewEvery(left - 1)},
			{WithTTL(minTTL)}, {WithTTL(maxTTL)}, {WithTTL(1500 * time.Microsecond * 10)},
			{WithRenewEvery(time.Second), WithTTL(time.Minute)},
		} {
			require.NoError(t, hold(t, l, "k", opts...).Release())
		}
	})
}
