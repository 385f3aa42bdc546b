package holdfast

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast/internal/redistest"
)

// Cycles that no flow looks for are shown to an operator, each once, and waits without a cycle
// are not.
func TestDeadlocks(t *testing.T) {
	t.Parallel()
	s := redistest.Start(t)
	operator := newTestLocker(t, s.Client(), WithPrefix("p:"))
	cycles, err := operator.Deadlocks(t.Context())
	require.NoError(t, err)
	require.Empty(t, cycles)

	// a, b and c are a cycle, and so are a and {d}; e waits for a, and nobody for e.
	waits := [][2]string{{"a", "b"}, {"b", "c"}, {"c", "a"}, {"{d}", "a"}, {"a", "{d}"}, {"e", "a"}}
	held, lockers := map[string]*Lock{}, map[string]*Locker{}
	opts := []Option{WithPrefix("p:"), WithDeadlockAfter(Unlimited), WithInspect()}
	for _, w := range waits {
		if held[w[0]] == nil {
			lockers[w[0]] = newTestLocker(t, s.Client(), append(opts, WithHolder("flow-"+w[0]))...)
			held[w[0]] = hold(t, lockers[w[0]], w[0])
		}
	}
	done := make(chan error, len(waits))
	for _, w := range waits {
		go func() { // ends with its lock
			k, err := lockers[w[0]].Acquire(held[w[0]].Context(), w[1])
			if err == nil {
				err = k.Release()
			}
			done <- err
		}()
	}
	redistest.Eventually(t, patience, "both are seen", func() bool {
		cycles, err = operator.Deadlocks(t.Context())
		return err == nil && len(cycles) == 2
	})
	var texts []string
	for _, cycle := range cycles {
		text := ""
		for _, w := range cycle {
			require.Equal(t, held[w.Key].Owner(), w.Owner)
			require.Equal(t, "flow-"+w.Key, w.Holder)
			require.WithinDuration(t, time.Now(), w.Since, time.Minute)
			require.WithinDuration(t, time.Now(), w.Waits, time.Minute)
			text += fmt.Sprintf("%s>%s ", w.Key, w.WaitsFor)
		}
		texts = append(texts, text)
	}
	require.ElementsMatch(t, []string{"a>{d} {d}>a ", "b>c c>a a>b "}, texts)

	require.NoError(t, operator.Break(t.Context(), "a", held["a"].Owner()))
	redistest.Eventually(t, patience, "it is free", func() bool { return held["a"].Err() != nil })
	for _, key := range []string{"b", "c", "{d}", "e"} {
		require.NoError(t, held[key].Release())
	}
	for range waits { // each has its lock, or its flow has ended
		if err := <-done; err != nil {
			require.ErrorIs(t, err, context.Canceled)
		}
	}
	cycles, err = operator.Deadlocks(t.Context())
	require.NoError(t, err)
	require.Empty(t, cycles)
}

func TestDeadlocksArguments(t *testing.T) {
	t.Parallel()
	other, err := NewWithStore(&fakeStore{})
	require.NoError(t, err)
	defer other.Close()
	_, err = other.Deadlocks(t.Context())
	require.ErrorIs(t, err, ErrInvalid)
	s := redistest.Start(t)
	l := newTestLocker(t, s.Client(once))
	_, err = l.Deadlocks(nil) //nolint:staticcheck // it must not panic
	require.ErrorIs(t, err, ErrInvalid)
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	_, err = l.Deadlocks(ctx)
	require.ErrorIs(t, err, ErrUnavailable)
	require.ErrorIs(t, err, context.Canceled)
	s.Kill()
	_, err = l.Deadlocks(t.Context())
	require.ErrorIs(t, err, ErrUnavailable)
}
