package tests

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/alicebob/miniredis/v2"
	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	. "github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/internal/redis/keyspace"
	"github.com/holdfast-go/holdfast/store/clock"
)

// untouchable returns a Store that must not be asked anything.
func untouchable(t *testing.T) Store {
	s := &fakeStore{}
	t.Cleanup(func() { assert.Empty(t, s.calls, "nothing may be sent") })
	return s
}

func untouchedLocker(t *testing.T, opts ...Option) *Locker {
	t.Helper()
	l, err := NewWithStore(untouchable(t), append([]Option{quiet()}, opts...)...)
	require.NoError(t, err)
	return closeAtEnd(t, l)
}

// requireInvalid asserts that opts are ErrInvalid, for New and for a call, that the text
// has all words, and that nothing was sent.
func requireInvalid(t *testing.T, words []any, opts ...Option) {
	t.Helper()
	_, atNew := NewWithStore(untouchable(t), opts...)
	l := untouchedLocker(t)
	k, atAcquire := l.Acquire(t.Context(), "k", opts...)
	require.Nil(t, k)
	k, atTry := l.TryAcquire(t.Context(), "k", opts...)
	require.Nil(t, k)
	atDo := l.Do(t.Context(), "k", func(context.Context) error { t.Error("ran"); return nil }, opts...)
	for _, err := range []error{atNew, atAcquire, atTry, atDo} {
		requireError(t, err, append(words, ErrInvalid)...)
		require.True(t, strings.HasPrefix(err.Error(), "holdfast: "), err.Error())
	}
}

func words(w ...any) []any { return w }

func TestWaitersAndLeastHold(t *testing.T) {
	requireInvalid(t, words("WithMaxWaiters(0)", "at least 1"), WithMaxWaiters(0))
	requireInvalid(t, words("WithMaxWaiters(-1)"), WithMaxWaiters(-1))
	requireInvalid(t, words("WithMinHold(0s)", "positive"), WithMinHold(0))
	requireInvalid(t, words("WithMinHold(-1ns)"), WithMinHold(-1))
	requireInvalid(t, words("WithMinHold"), WithMinHold(Unlimited))
}

func TestContradictions(t *testing.T) {
	both := words("WithRenewEvery", "WithoutRenewal", "contradict")
	requireInvalid(t, both, WithRenewEvery(time.Second), WithoutRenewal())
	requireInvalid(t, both, WithoutRenewal(), WithRenewEvery(time.Second))
	requireInvalid(t, words("nil option"), nil)
	requireInvalid(t, words("nil option"), WithTTL(time.Second), nil)
	requireInvalid(t, words("nil logger"), WithLogger(nil))
}

func TestOverridingReachesTheServer(t *testing.T) {
	fakeBubble(t, func(t *testing.T, s *fakeStore) {
		l := fakeLocker(t, s, WithTTL(time.Minute), WithPrefix("p:"), WithHolder("a"))
		k := hold(t, l, "k", WithTTL(time.Second), WithPrefix("q:"), WithHolder("b"))
		require.Equal(t, "k", k.Key())
		require.True(t, strings.HasPrefix(k.Owner(), "b/"))
		require.Equal(t, time.Second, s.server.left("q:k"))
		k2 := hold(t, l, "k")
		require.True(t, strings.HasPrefix(k2.Owner(), "a/"))
		require.Equal(t, time.Minute, s.server.left("p:k"))
	})
}

// requireStoredAs asserts that the lock of key has the name want in the store.
func requireStoredAs(t *testing.T, want, key string, opts ...Option) {
	t.Helper()
	fakeBubble(t, func(t *testing.T, s *fakeStore) {
		hold(t, fakeLocker(t, s, opts...), key)
		require.Positive(t, s.server.left(want))
	})
}

func TestKeys(t *testing.T) {
	for _, key := range []string{"k", "order:1", "a b", "\x00", "a\x00b", "\xff", "ключ", "{", "}", "{}", "a}b", strings.Repeat("k", maxKey)} {
		requireStoredAs(t, key, key)
	}
	l := untouchedLocker(t)
	for _, key := range []string{"", strings.Repeat("k", maxKey+1)} {
		acquire(t.Context(), l, key).fails(t, ErrInvalid)
		tryAcquire(t.Context(), l, key, WithPrefix("p")).fails(t, ErrInvalid) // a prefix does not make a key
	}
}

func TestPrefixCountsAsKey(t *testing.T) {
	longest := strings.Repeat("k", maxKey-2)
	requireStoredAs(t, "p:"+longest, longest, WithPrefix("p:"))
	acquire(t.Context(), untouchedLocker(t, WithPrefix("p:")), longest+"k").fails(t, ErrInvalid)

	// Prefix and key together decide about hash tags.
	const full = "{app}:a}b"
	requireStoredAs(t, full, "a}b", WithPrefix("{app}:"), WithFencing())
	fence, ok := keyspace.Companion(full, "fence")
	require.True(t, ok)
	require.Equal(t, "{app}:a}b:fence", fence)
	require.Equal(t, keyspace.Slot(full), keyspace.Slot(fence))
}

func TestKeysWithCompanion(t *testing.T) {
	l := newTestLocker(t, unusedClient(t), WithFencing())
	for _, key := range []string{"}", "a}b", "{}", "{}a", "a{}{b}"} {
		acquire(t.Context(), l, key).fails(t, ErrInvalid, fmt.Sprintf("%q", key))
	}
	for _, key := range []string{"k", "a{b}c", "{a}", "a{b", "\x00"} {
		requireStoredAs(t, key, key, WithFencing())
	}
}

func TestInvalidCallsSendNothing(t *testing.T) {
	l := untouchedLocker(t)
	require.ErrorIs(t, l.Do(t.Context(), "k", nil), ErrInvalid)

	_, err := NewWithStore(nil)
	require.ErrorIs(t, err, ErrInvalid)
	for _, client := range []redis.UniversalClient{nil, (*redis.Client)(nil), (*redis.ClusterClient)(nil), (*redis.Ring)(nil)} {
		_, err = New(client)
		require.ErrorIs(t, err, ErrInvalid, "%T", client)
	}
}

func TestMillis(t *testing.T) {
	for d, want := range map[time.Duration]int64{
		0: 0, 1: 1, time.Millisecond - 1: 1, time.Millisecond: 1, time.Millisecond + 1: 2,
		1500*time.Millisecond + 1: 1501, time.Second: 1000, maxTTL: 315360000000,
	} {
		require.Equal(t, want, clock.Millis(d), "%v", d)
	}
}

func TestOversizedInputIsRefusedBriefly(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		l, huge := memLocker(t, m), strings.Repeat("<", 1<<20)
		_, prefix := New(memClient(t, m), WithPrefix(huge))
		for limit, errs := range map[string][]error{
			"at most 4096":  {l.Do(t.Context(), "k", noWork, WithLabels(map[string]string{"a": huge}))},
			"at most 65536": {prefix, l.Break(t.Context(), "k", huge), attach(t.Context(), l, "k", huge).err},
		} {
			for _, err := range errs {
				require.ErrorIs(t, err, ErrInvalid)
				require.ErrorContains(t, err, limit)
				require.ErrorContains(t, err, " 104857", "the size before any encoding")
			}
		}
		var listed error
		for _, listed = range l.List(t.Context(), huge) {
		}
		require.EqualError(t, listed, "holdfast: List: pattern of 1048576 bytes: at most 262144 are allowed")
		err := l.Break(t.Context(), "k", huge[:maxKey])
		require.ErrorIs(t, err, ErrNotHeld)
		require.Less(t, len(err.Error()), 2000)
	})
}

func TestOptionsThatWouldProtectNothingAreRefused(t *testing.T) {
	now := time.Now() // Virtual time has no monotonic reading.
	fromClock := now.Add(time.Microsecond - time.Duration(now.Nanosecond())%time.Millisecond)
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		l := memLocker(t, m)
		for advice, option := range map[string]Option{
			"write 60*time.Second":           WithMinHold(60),
			"write 3*time.Second":            WithMargin(3),
			"write 600*time.Second":          WithMaxHold(600),
			"or 2*time.Millisecond":          WithDrift(0.01, 2),
			"time.Now().Truncate(time.Hour)": ForTick(fromClock),
		} {
			requireError(t, l.Do(t.Context(), "k", noWork, option), ErrInvalid, advice)
			_, err := New(memClient(t, m), option)
			requireError(t, err, ErrInvalid, advice)
		}
		for i, option := range []Option{
			WithMinHold(time.Millisecond), WithMargin(0), WithDrift(0, 0), WithWait(50 * time.Microsecond),
			ForTick(time.Unix(946688400, 123456789)), ForTick(fromClock.Add(-time.Microsecond)),
		} {
			require.NoError(t, l.Do(t.Context(), fmt.Sprint("k", i), noWork, option))
		}
	})
}
