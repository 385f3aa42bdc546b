package redlock

import (
	"context"
	"log/slog"
	"maps"
	"regexp"
	"runtime"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/internal/redistest"
)

// quiet keeps what is expected out of the log.
var quiet = holdfast.WithLogger(slog.New(slog.DiscardHandler))

// plainAndFenced are the options of both kinds of exclusive lock.
var plainAndFenced = [][]holdfast.Option{nil, {holdfast.WithFencing()}}

// patience is for what must happen, however busy the machine is, and before a lease of 30 s has ended.
const patience = 20 * time.Second

// lasting are options for locks whose keys do not end by themselves within a test, and
// that are renewed often: what is gone was deleted, and what is held is not lost to a busy
// machine. Instances vote at once, which is right where one Locker is alone or none restarts.
func lasting(more ...holdfast.Option) []holdfast.Option {
	return append([]holdfast.Option{
		WithDurableInstances(), holdfast.WithTTL(30 * time.Second), WithNodeTimeout(300 * time.Millisecond),
		holdfast.WithRenewEvery(50 * time.Millisecond),
	}, more...)
}

// shortLived are options for locks that end soon unless they are renewed.
func shortLived(more ...holdfast.Option) []holdfast.Option {
	return append([]holdfast.Option{WithDurableInstances(), holdfast.WithTTL(900 * time.Millisecond)}, more...)
}

// lockerOn returns a quiet Locker on these clients, closed at the end of the test.
func lockerOn(t testing.TB, clients []redis.UniversalClient, opts ...holdfast.Option) *holdfast.Locker {
	t.Helper()
	l, err := New(clients, append([]holdfast.Option{quiet}, opts...)...)
	require.NoError(t, err)
	t.Cleanup(func() { _ = l.Close() })
	return l
}

func storeOf(l *holdfast.Locker) *quorumStore { return l.Store().(*quorumStore) }

// remembered returns the holds that the store of l has not forgotten.
func remembered(l *holdfast.Locker) map[holdKey]*hold {
	s := storeOf(l)
	s.mu.Lock()
	defer s.mu.Unlock()
	return maps.Clone(s.holds)
}

// acquire takes a lock that nobody has.
func acquire(t testing.TB, l *holdfast.Locker, key string, opts ...holdfast.Option) *holdfast.Lock {
	t.Helper()
	ctx := context.WithoutCancel(t.Context())
	k, err := l.Acquire(ctx, key, append([]holdfast.Option{holdfast.WithWait(patience)}, opts...)...)
	require.NoError(t, err)
	return k
}

// tryAcquire takes a lock in one attempt.
func tryAcquire(t *testing.T, l *holdfast.Locker, key string, opts ...holdfast.Option) *holdfast.Lock {
	t.Helper()
	k, err := l.TryAcquire(t.Context(), key, opts...)
	require.NoError(t, err)
	return k
}

func errOf(_ *holdfast.Lock, err error) error { return err }

func acquireErr(t *testing.T, l *holdfast.Locker, key string, opts ...holdfast.Option) error {
	return errOf(l.Acquire(t.Context(), key, opts...))
}

func tryErr(t *testing.T, l *holdfast.Locker, key string, opts ...holdfast.Option) error {
	return errOf(l.TryAcquire(t.Context(), key, opts...))
}

// as returns the E that must be in the chain of err.
func as[E any](t *testing.T, err error) (found E) {
	t.Helper()
	require.ErrorAs(t, err, &found)
	return found
}

// requireUnavailable asserts that err blames the instances, and neither a holder nor the caller.
func requireUnavailable(t *testing.T, err error) {
	t.Helper()
	require.ErrorIs(t, err, holdfast.ErrUnavailable)
	require.NotErrorIs(t, err, holdfast.ErrNotAcquired)
	require.NotErrorIs(t, err, holdfast.ErrInvalid)
}

// awaitLoss waits for the end of k, which must be a loss.
func awaitLoss(t *testing.T, k *holdfast.Lock) {
	t.Helper()
	<-k.Context().Done()
	require.ErrorIs(t, context.Cause(k.Context()), holdfast.ErrLost)
	require.ErrorIs(t, k.Err(), holdfast.ErrLost)
}

// renewed waits for n more renewals, seen by the end of validity.
func renewed(t testing.TB, n int, locks ...*holdfast.Lock) {
	t.Helper()
	for _, k := range locks {
		for range n {
			before := k.ValidUntil()
			redistest.Eventually(t, patience, "a renewal of "+k.Key(), func() bool {
				return k.ValidUntil().After(before.Add(5*time.Millisecond)) || k.Err() != nil // a loss is reported below, with its cause
			})
		}
		require.NoError(t, k.Err(), k.Key())
	}
}

// countGoroutines returns how many goroutines of the caller's bubble have a text in their stacks.
func countGoroutines(t *testing.T, text string) (n int) {
	buf := make([]byte, 1<<22)
	stacks := strings.Split(string(buf[:runtime.Stack(buf, true)]), "\n\n") // the caller's first
	bubble := regexp.MustCompile(`synctest bubble \d+\]`).FindString(stacks[0])
	require.NotEmpty(t, bubble)
	for _, stack := range stacks[1:] {
		if strings.Contains(stack, bubble) && strings.Contains(stack, text) {
			n++
		}
	}
	return n
}

// within fails t if fn takes longer than limit.
func within(t testing.TB, limit time.Duration, what string, fn func()) {
	t.Helper()
	done := make(chan struct{})
	go func() { // ends with fn
		defer close(done)
		fn()
	}()
	select {
	case <-done:
	case <-time.After(limit):
		t.Errorf("%s takes more than %v", what, limit)
	}
}

// startWaiter acquires key in the background.
func startWaiter(t *testing.T, l *holdfast.Locker, key string) (got chan *holdfast.Lock) {
	got = make(chan *holdfast.Lock, 1)
	ctx := context.WithoutCancel(t.Context())
	go func() { // ends with its wait
		k, err := l.Acquire(ctx, key, holdfast.WithWait(patience))
		assert.NoError(t, err)
		got <- k
	}()
	return got
}

// handOver releases k, and then the lock that a waiter gets.
func handOver(t *testing.T, k *holdfast.Lock, got <-chan *holdfast.Lock) {
	t.Helper()
	require.NoError(t, k.Release())
	next := <-got
	require.NotNil(t, next)
	require.NoError(t, next.Release())
}

// takeTurns starts n waiters that each take the lock once and release it.
func takeTurns(t *testing.T, n int, l *holdfast.Locker, key string, opts ...holdfast.Option) (wait func()) {
	var wg sync.WaitGroup
	for range n {
		wg.Go(func() { assert.NoError(t, l.Do(t.Context(), key, succeed, opts...)) })
	}
	return wg.Wait
}

func succeed(ctx context.Context) error { return ctx.Err() }

// inBackground runs fn on a goroutine of its own.
func inBackground(fn func() error) <-chan error {
	done := make(chan error, 1)
	go func() { done <- fn() }()
	return done
}
