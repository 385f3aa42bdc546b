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
	s := parallelServer(t)
	operator := newTestLocker(t, s.Client(), WithPrefix("p:"))
	require.Empty(t, deadlocksOf(t, operator))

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
		go func() { done <- lockers[w[0]].Do(held[w[0]].Context(), w[1], noWork) }() // ends with its lock
	}
	var cycles [][]DeadlockWait
	redistest.Eventually(t, patience, "both are seen", func() bool {
		cycles, _ = operator.Deadlocks(t.Context())
		return len(cycles) == 2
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
	require.Empty(t, deadlocksOf(t, operator))
}

func deadlocksOf(t *testing.T, l *Locker) [][]DeadlockWait {
	t.Helper()
	cycles, err := l.Deadlocks(t.Context())
	require.NoError(t, err)
	return cycles
}

func TestDeadlocksArguments(t *testing.T) {
	t.Parallel()
	_, err := untouchedLocker(t).Deadlocks(t.Context())
	require.ErrorIs(t, err, ErrInvalid)
	s := redistest.Start(t)
	l := newTestLocker(t, s.Client(once))
	_, err = l.Deadlocks(nil) //nolint:staticcheck // it must not panic
	require.ErrorIs(t, err, ErrInvalid)
	_, err = l.Deadlocks(cancelledAfter(t, 0))
	requireError(t, err, ErrUnavailable, context.Canceled)
	s.Kill()
	_, err = l.Deadlocks(t.Context())
	require.ErrorIs(t, err, ErrUnavailable)
}
