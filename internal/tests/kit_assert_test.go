package tests

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"regexp"
	"runtime/pprof"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/alicebob/miniredis/v2"
	"github.com/stretchr/testify/require"

	. "github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/fencing"
)

// sentinels are the errors of the package, by name.
var sentinels = map[string]error{
	"ErrNotAcquired": ErrNotAcquired, "ErrUnavailable": ErrUnavailable, "ErrNotHeld": ErrNotHeld,
	"ErrLost": ErrLost, "ErrMaxHold": ErrMaxHold, "ErrReleased": ErrReleased, "ErrDeadlock": ErrDeadlock,
	"ErrInvalid": ErrInvalid, "ErrClosed": ErrClosed, "ErrTickSkipped": ErrTickSkipped,
}

// kindOf has the sentinels that match others: ErrLost is a kind of ErrNotHeld, ErrMaxHold one of ErrLost.
var kindOf = map[error][]error{ErrTickSkipped: {ErrNotAcquired}, ErrLost: {ErrNotHeld}, ErrMaxHold: {ErrLost, ErrNotHeld}}

// requireError asserts that err matches each error in want and contains each string; and that, however it is
// wrapped, it matches no other sentinel and no other error of package context.
func requireError(t *testing.T, err error, want ...any) {
	t.Helper()
	require.Error(t, err)
	var matches []error
	for _, w := range want {
		if target, ok := w.(error); ok {
			require.ErrorIs(t, err, target)
			matches = slices.Concat(matches, []error{target}, kindOf[target])
		} else {
			require.ErrorContains(t, err, w.(string))
		}
	}
	known := slices.AppendSeq([]error{context.Canceled, context.DeadlineExceeded}, maps.Values(sentinels))
	for _, wrapped := range []error{
		err, fmt.Errorf("a service: %w", err), errors.Join(errDead, err), fmt.Errorf("%w and %w", errDead, errors.Join(err)),
	} {
		for _, target := range known {
			if is := errors.Is(wrapped, target); is != slices.Contains(matches, target) {
				t.Fatalf("errors.Is(%q, %q) is %t", wrapped, target, is)
			}
		}
	}
}

// errorAs returns the E that must be in err.
func errorAs[E any](t *testing.T, err error) (found E) {
	t.Helper()
	require.ErrorAs(t, err, &found)
	return found
}

// lostBecause asserts that a lock is lost, with a reason.
func lostBecause(t *testing.T, k *Lock, reason string) {
	t.Helper()
	for _, err := range []error{k.Err(), context.Cause(k.Context())} {
		lost := errorAs[*LostError](t, err)
		require.Equal(t, reason, lost.Reason)
		require.Equal(t, k.Key(), lost.Key)
		require.ErrorIs(t, err, ErrLost)
		require.ErrorIs(t, err, ErrNotHeld)
	}
}

// staysHeld asserts that the locks are still held after d of virtual time.
func staysHeld(t *testing.T, d time.Duration, locks ...*Lock) {
	t.Helper()
	time.Sleep(d)
	for _, k := range locks {
		require.NoError(t, k.Err())
	}
}

// expires asserts that a lock is lost exactly at the end of its present validity.
func expires(t *testing.T, k *Lock) {
	t.Helper()
	until := k.ValidUntil()
	require.NoError(t, k.Err())
	require.Equal(t, until, ends(k))
	lostBecause(t, k, LostExpired)
}

// requireClaim asserts that ctx carries a claim.
func requireClaim(t *testing.T, ctx context.Context, want fencing.Claim) {
	t.Helper()
	claim, ok := fencing.ClaimFrom(ctx)
	require.True(t, ok)
	require.Equal(t, want, claim)
}

// requireOwner checks that a lock's key is its own.
func requireOwner(t *testing.T, m *miniredis.Miniredis, k *Lock) {
	t.Helper()
	m.CheckGet(t, k.Key(), k.Owner())
}

// cleanedUp asserts that no keys but these are left when the background has had its time.
func cleanedUp(t *testing.T, m *miniredis.Miniredis, but ...string) {
	t.Helper()
	time.Sleep(10 * time.Second)
	require.ElementsMatch(t, but, m.Keys())
}

// idleSoon asserts that the Lockers of the bubble have no goroutine left after a moment.
func idleSoon(t *testing.T) {
	t.Helper()
	time.Sleep(10 * time.Second)
	require.Empty(t, lockerGoroutines())
}

// labelGoroutines marks the goroutines that the test starts from now on, for lockerGoroutines.
func labelGoroutines(t *testing.T) {
	pprof.SetGoroutineLabels(pprof.WithLabels(t.Context(), pprof.Labels("test", t.Name())))
}

// testMark finds a goroutine's bubble, or else its labels, in the first line of its stack.
var testMark = regexp.MustCompile(`synctest bubble \d+|\] \{.*\}`)

// lockerGoroutines returns the stacks of the goroutines that the library has started for the calling test.
func lockerGoroutines() (found []string) {
	var dump strings.Builder
	_ = pprof.Lookup("goroutine").WriteTo(&dump, 2) // a Builder does not fail
	stacks := strings.Split(dump.String(), "\n\n")
	markOf := func(stack string) string {
		header, _, _ := strings.Cut(stack, "\n")
		return testMark.FindString(header)
	}
	own := markOf(stacks[0])
	for _, stack := range stacks[1:] {
		_, creator, _ := strings.Cut(stack, "\ncreated by ")
		if markOf(stack) == own && strings.HasPrefix(creator, "github.com/holdfast-go/holdfast") && !testPackage.MatchString(creator) {
			found = append(found, stack)
		}
	}
	return found
}

var testPackage = regexp.MustCompile(`^\S+/internal/(tests|faultproxy|memredis|redistest)\.`)

// nobodyWaits asserts that l has no waiter left for "k": there is room for one, and its turn comes.
func nobodyWaits(t *testing.T, l *Locker, s *fakeStore) {
	t.Helper()
	s.server.set("k", "somebody/else", 100*time.Millisecond)
	require.NoError(t, hold(t, l, "k", WithMaxWaiters(1), WithWait(time.Minute)).Release())
}

// requireBetween asserts that least <= got <= most.
func requireBetween[T cmp.Ordered](t *testing.T, got, least, most T) {
	t.Helper()
	require.True(t, least <= got && got <= most, "%v is not between %v and %v", got, least, most)
}

// occupancy counts those who are in a critical section.
type occupancy struct{ inside, served atomic.Int32 }

// work is a critical section of a millisecond. It fails if it is not the only one.
func (o *occupancy) work(context.Context) error {
	defer o.inside.Add(-1)
	if o.inside.Add(1) > 1 {
		return errors.New("two holders at once")
	}
	time.Sleep(time.Millisecond)
	o.served.Add(1)
	return nil
}
