package tests

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	. "github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/fencing"
)

// These tests let things happen at the turn of a call that has stepped back: it has been handed "b", and is taking its
// earlier keys again. They run on virtual time.

// turn is a call of AcquireAll that is halted at its turn, after it has got "a" for the second time.
type turn struct {
	resume func()
	result <-chan timedCall
	locks  *Locks // It is set when the result has come.
}

// haltAtTurn makes a call of l step back from "b", and returns in the middle of its turn.
func haltAtTurn(t *testing.T, ctx context.Context, l, other *Locker, keys []string, opts ...Option) *turn {
	reached, resumed := newGate(t), newGate(t)
	var waits atomic.Int32
	halt := WithObserver(Observer{WaitEnded: func(_ context.Context, e WaitEnd) {
		if e.Key == "a" && waits.Add(1) == 2 {
			reached.open()
			resumed.wait()
		}
	}})
	holder, u := startDoAll(other, []string{"b"}, time.Second), &turn{resume: resumed.open}
	u.result = startCall(func() (err error) {
		u.locks, err = l.AcquireAll(ctx, keys, append(opts, halt)...)
		return err
	})
	(<-startDoAll(other, []string{"a"}, 0)).succeedsWithin(t, 200*time.Millisecond)
	require.NoError(t, (<-holder).err)
	reached.wait()
	return u
}

// yieldsTo resumes the call, which must not succeed before the rival has released "b".
func (u *turn) yieldsTo(t *testing.T, rival *Lock) {
	u.resume()
	time.Sleep(5 * time.Second)
	require.Empty(t, u.result, "the call has returned beside another holder")
	require.NoError(t, rival.Release())
	require.NoError(t, (<-u.result).err)
	require.Greater(t, u.locks.Token("b"), rival.Token())
	require.NoError(t, u.locks.Release())
}

func requireAllFree(t *testing.T, l *Locker, keys []string) {
	t.Helper()
	all, err := l.TryAcquireAll(t.Context(), keys)
	require.NoError(t, err)
	require.NoError(t, all.Release())
}

func TestBreakAtTheTurn(t *testing.T) {
	onEachQueue(t, func(t *testing.T, b bank) {
		l, other := b.open(), b.open()
		hold(t, l, "a long job")
		time.Sleep(5 * time.Second) // Its process now listens for breaks.
		u := haltAtTurn(t, t.Context(), l, other, transferKeys, WithFencing())
		require.NoError(t, other.Break(t.Context(), "b", infoOf(t, other, "b").Owner))

		// The message must meet the pending grant. One that comes later meets a held lock, which is then lost as any other.
		synctest.Wait()
		u.yieldsTo(t, hold(t, other, "b", WithFencing()))
	})
}

func TestLeaseEndsAtTheTurn(t *testing.T) {
	onEachQueue(t, func(t *testing.T, b bank) {
		l, other := b.open(), b.open()
		u := haltAtTurn(t, t.Context(), l, other, transferKeys, WithFencing(), WithTTL(2*time.Second))
		u.yieldsTo(t, acquire(t.Context(), other, "b", WithFencing()).lock(t))
	})
}

// The new primary has neither the hand-over nor "a". The call's lease is so long that no renewal finds that out.
func TestFailoverAtTheTurn(t *testing.T) {
	eachPrimaryChange(t, func(t *testing.T, e *endpoint, loseWrites func() func()) {
		l, other := e.process(), e.process()
		change := loseWrites()
		u := haltAtTurn(t, t.Context(), l.Locker, other.Locker, transferKeys, WithFencing(), WithTTL(time.Minute))
		change()
		time.Sleep(2 * checkEvery)
		u.yieldsTo(t, acquire(t.Context(), other.Locker, "b", WithFencing()).lock(t))
	})
}

func TestCallEndsAtTheTurn(t *testing.T) {
	const wait = 2 * time.Second
	for name, row := range map[string]struct {
		end  func(l *Locker, cancel func())
		want []error
	}{
		"cancel":   {func(_ *Locker, cancel func()) { cancel() }, []error{ErrNotAcquired, context.Canceled}},
		"Close":    {func(l *Locker, _ func()) { _ = l.Close() }, []error{ErrClosed}},
		"Shutdown": {func(l *Locker, _ func()) { _ = l.Shutdown(context.Background()) }, []error{ErrClosed}},

		// Each further key would otherwise get an attempt, as if the call had only just begun.
		"WithWait": {func(*Locker, func()) {}, []error{ErrNotAcquired}},
	} {
		t.Run(name, func(t *testing.T) {
			onEachQueue(t, func(t *testing.T, b bank) {
				l, other, keys := b.open(), b.open(), keysBeforeB(3)
				ctx, cancel := context.WithCancel(t.Context())
				defer cancel()
				u := haltAtTurn(t, ctx, l, other, keys, WithWait(wait))
				go row.end(l, cancel) // ends with the call
				if name == "WithWait" {
					time.Sleep(wait)
				}
				time.Sleep(time.Millisecond)
				u.resume()
				err := (<-u.result).err
				for _, want := range row.want {
					require.ErrorIs(t, err, want)
				}
				require.NotErrorIs(t, err, ErrUnavailable)
				time.Sleep(100 * time.Millisecond)
				requireAllFree(t, other, keys)
			})
		})
	}
}

// The call gets ordinary locks: they can be entered again, are renewed, and can be released one by one.
func TestLocksAfterATurn(t *testing.T) {
	onEachQueue(t, func(t *testing.T, b bank) {
		l, keys := b.open(), keysBeforeB(3)
		u := haltAtTurn(t, t.Context(), l, b.open(), keys, WithTTL(3*time.Second))
		u.resume()
		require.NoError(t, (<-u.result).err)
		for _, key := range keys {
			require.NoError(t, l.Do(u.locks.Context(), key, noWork, Reentrant()))
		}
		time.Sleep(5 * time.Second)
		require.NoError(t, u.locks.Lock("b").Release())
		require.NoError(t, u.locks.Lock("a").Err())
		require.Error(t, u.locks.Context().Err())
		require.NoError(t, u.locks.Release())
	})
}

// failingOnce is a source of tokens that fails the first request for "b".
type failingOnce struct {
	latest atomic.Int64
	failed atomic.Bool
}

func (s *failingOnce) Next(_ context.Context, key string) (fencing.Token, error) {
	if key == "b" && !s.failed.Swap(true) {
		return 0, errors.New("the database is down")
	}
	return fencing.Token(s.latest.Add(1)), nil
}

// The call has its earlier keys when it acquires the busy one once more, so it must not try them again.
func TestSourceFailsAtTheTurn(t *testing.T) {
	onEachQueue(t, func(t *testing.T, b bank) {
		source := new(failingOnce)
		u := haltAtTurn(t, t.Context(), b.open(), b.open(), transferKeys, WithFencing(source), WithWait(time.Minute))
		u.resume()
		require.NoError(t, (<-u.result).err)
		assert.EqualValues(t, 2, u.locks.Token("a"))
		assert.EqualValues(t, 3, u.locks.Token("b"))
		require.NoError(t, u.locks.Release())
	})
}

// failingAtTheTry is a source of tokens that fails the second request for "a".
type failingAtTheTry struct{ latest, requestsForA atomic.Int64 }

func (s *failingAtTheTry) Next(_ context.Context, key string) (fencing.Token, error) {
	if key == "a" && s.requestsForA.Add(1) == 2 {
		return 0, errors.New("the database is down")
	}
	return fencing.Token(s.latest.Add(1)), nil
}

func TestObserversSeeATryThatHasFailedAtTheTurn(t *testing.T) {
	onQueueOf(t, "one Redis", func(t *testing.T, b bank) {
		var failures []error
		observer := AddObserver(Observer{WaitEnded: func(_ context.Context, e WaitEnd) {
			if e.Err != nil {
				failures = append(failures, e.Err)
			}
		}})
		u := haltAtTurn(t, t.Context(), b.open(), b.open(), transferKeys, WithFencing(new(failingAtTheTry)), observer)
		u.resume()
		require.NoError(t, (<-u.result).err)
		require.NoError(t, u.locks.Release())
		require.Len(t, failures, 1, "the step back is none")
		require.ErrorIs(t, failures[0], ErrUnavailable)
	})
}
