package once_test

import (
	"context"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/fencing"
	"github.com/holdfast-go/holdfast/fencing/once"
	"github.com/holdfast-go/holdfast/holdfasttest"
)

// newOperations is a store that has never seen an operation.
type newOperations struct{ once.Store }

func (newOperations) Begin(_ context.Context, _, run string) (once.Record, error) {
	return once.Record{State: once.Running, Run: run}, nil
}

func (newOperations) End(context.Context, string, string, once.State, []byte) error { return nil }

// canceledAfter runs a function that would take an hour, and returns when it has ended and the error of its context.
func canceledAfter(ctx context.Context, t *testing.T, opts ...once.Option) (took time.Duration, err error) {
	r, err := once.New(newOperations{}, opts...)
	require.NoError(t, err)
	start := time.Now()
	_, _ = r.Run(ctx, "id", func(ctx context.Context) ([]byte, error) {
		derived, cancel := context.WithTimeout(ctx, 2*time.Hour)
		defer cancel()
		select {
		case <-derived.Done():
		case <-time.After(time.Hour):
		}
		err = derived.Err()
		return nil, err
	})
	return time.Since(start), err
}

func leavingAfter(parent context.Context, d time.Duration) context.Context {
	ctx, cancel := context.WithCancel(parent)
	time.AfterFunc(d, cancel)
	return ctx
}

func TestWhenTheCallerCancelsTheFunction(t *testing.T) {
	const sec = time.Second
	for name, c := range map[string]struct {
		opts                 []once.Option
		ends                 time.Duration
		byCancel, byDeadline time.Duration
	}{
		"early":     {nil, sec, 25 * sec, 25 * sec},
		"at 20 s":   {nil, 20 * sec, 30 * sec, 25 * sec},
		"late":      {nil, 60 * sec, 70 * sec, 60 * sec},
		"no delay":  {[]once.Option{once.WithCancelDelay(0)}, sec, sec, sec},
		"a delay":   {[]once.Option{once.WithCancelDelay(2 * sec)}, sec, 3 * sec, 2 * sec},
		"unlimited": {[]once.Option{once.WithCancelDelay(holdfast.Unlimited)}, sec, time.Hour, time.Hour},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				took, _ := canceledAfter(leavingAfter(t.Context(), c.ends), t, c.opts...)
				require.Equal(t, c.byCancel, took)

				ctx, cancel := context.WithTimeout(t.Context(), c.ends)
				defer cancel()
				took, err := canceledAfter(ctx, t, c.opts...)
				require.Equal(t, c.byDeadline, took)
				if took < time.Hour {
					require.ErrorIs(t, err, context.DeadlineExceeded)
				}
			})
		})
	}
}

func TestUnderALockOrAGateTheFunctionGetsItsContextUnchanged(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		check := func(ctx context.Context) error {
			took, _ := canceledAfter(leavingAfter(ctx, time.Second), t)
			require.Equal(t, time.Second, took)
			took, _ = canceledAfter(leavingAfter(context.WithoutCancel(ctx), time.Second), t)
			require.Equal(t, 25*time.Second, took, "a background task is not under it")
			return nil
		}
		l, _ := holdfasttest.New(holdfast.WithLogger(slog.New(slog.DiscardHandler)))
		defer l.Close()
		require.NoError(t, l.Do(t.Context(), "k", check))
		require.NoError(t, l.DoAll(t.Context(), []string{"a", "b"}, check))
		gate, err := fencing.NewGate()
		require.NoError(t, err)
		require.NoError(t, gate.Do(t.Context(), "resource", 1, check))
	})
}

func TestImpossibleCancelDelayIsRefused(t *testing.T) {
	for _, d := range []time.Duration{-time.Second, 30} {
		_, err := once.New(newOperations{}, once.WithCancelDelay(d))
		require.ErrorContains(t, err, "WithCancelDelay")
	}
}
