package history

import (
	"bytes"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

// However often a lock is asked, what is recorded of it is the last answer that it is held and
// the first that it is not, and the judge reads them as those of Check.
func TestBelief(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var b bytes.Buffer
		log := NewLog(&b, "p")
		take := func(owner string) *fakeLock {
			k, err := Acquire(log, "k", func() (*fakeLock, error) { return &fakeLock{owner: owner}, nil })
			require.NoError(t, err)
			return k
		}
		old, lost := take("old"), errors.New("lost")
		belief, start := log.Believe(old), Now()
		for range 100 {
			time.Sleep(time.Millisecond)
			require.NoError(t, belief.Ask())
		}
		young := take("young")
		time.Sleep(time.Millisecond)
		require.NoError(t, log.Check(young))
		require.NoError(t, belief.Ask()) // which is one too many
		old.err = lost
		time.Sleep(time.Millisecond)
		require.ErrorIs(t, belief.Ask(), lost)
		old.err = nil
		require.ErrorIs(t, belief.Ask(), lost)
		belief.Close()

		events, err := Load(&b)
		require.NoError(t, err)
		require.Len(t, events, 2*(2+1+2))
		verdict := Judge(events, limit)
		require.Len(t, verdict.Findings, 1)
		require.Equal(t, Exclusion, verdict.Findings[0].Rule)
		last := events[len(events)-3] // of the last answer that it is held
		require.Equal(t, []any{check, ok, "old", start + 101*time.Millisecond}, []any{last.What, last.Stage, last.Owner, last.At})
	})
}

// What was asked last is recorded at the end.
func TestBeliefClose(t *testing.T) {
	var b bytes.Buffer
	log := NewLog(&b, "p")
	k, err := Acquire(log, "k", func() (*fakeLock, error) { return &fakeLock{owner: "o"}, nil })
	require.NoError(t, err)
	belief := log.Believe(k)
	belief.Close()
	require.NoError(t, belief.Ask())
	belief.Close()
	belief.Close()
	events, err := Load(&b)
	require.NoError(t, err)
	require.Len(t, events, 4)
	require.Equal(t, 1, Judge(events, limit).Proved)
}
