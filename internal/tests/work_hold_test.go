package tests

import (
	"context"
	"database/sql/driver"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/alicebob/miniredis/v2"
	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"

	. "github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/holdfasttest"
	"github.com/holdfast-go/holdfast/lua"
)

// freeAfter returns how long it takes until key can be acquired.
func freeAfter(t *testing.T, l *Locker, key string) time.Duration {
	start := time.Now()
	require.NoError(t, l.Do(t.Context(), key, noWork))
	return time.Since(start)
}

// loseAndWait returns work that loses key, and returns when it is canceled.
func loseAndWait(server *holdfasttest.Server, key string) work {
	return func(ctx context.Context) error {
		server.Lose(key)
		return canceledWork(ctx)
	}
}

// timingOut is work that gives up a write after 5 s, on a context of its own.
func timingOut(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 5*time.Second)
	defer cancel()
	return canceledWork(ctx)
}

func TestInterruptedInnerWorkKeepsTheOuterKeys(t *testing.T) {
	for name, c := range map[string]struct {
		opts       []Option
		givesUp    bool
		background bool
		after      time.Duration // The outer work goes on for this long.
		kept       time.Duration
	}{
		"a loss":                {kept: defaultHold},
		"a loss a second ago":   {after: time.Second, kept: defaultHold - time.Second},
		"a lost permit":         {opts: []Option{WithLimit(5)}, kept: defaultHold},
		"giving up":             {givesUp: true, kept: defaultHold},
		"a loss long ago":       {after: defaultHold},
		"a reader":              {opts: []Option{Shared()}},
		"a lock without a hold": {opts: []Option{WithHoldAfterCancel(0)}},
		"a background task":     {background: true},
	} {
		t.Run(name, func(t *testing.T) {
			eachUse(t, func(t *testing.T, run use, l *Locker, server *holdfasttest.Server) {
				inner := loseAndWait(server, "inner")
				if c.givesUp {
					inner = timingOut
				}
				top := hold(t, l, "top")
				require.NoError(t, run(top.Context(), l, "outer", func(ctx context.Context) error {
					if c.background {
						ctx = context.WithoutCancel(ctx)
					}
					require.Error(t, l.Do(ctx, "inner", inner, c.opts...))
					time.Sleep(c.after)
					return nil
				}))
				require.NoError(t, top.Release())
				topKept := inBackground(func() error { return l.Do(t.Context(), "top", noWork, WithWait(0)) })
				require.Equal(t, c.kept > 0, errors.Is(<-topKept, ErrNotAcquired), "each key around the work is kept")
				for _, info := range server.Locks() {
					require.LessOrEqual(t, info.TTL, max(c.kept, defaultHold-c.after))
				}
				if c.kept > 0 {
					require.Equal(t, c.kept, infoOf(t, l, "outer").TTL)
				} else {
					require.True(t, infoOf(t, l, "outer").Free())
				}
			}, handleUses, functionUses)
		})
	}
}

type timeoutOnlyError struct{}

func (timeoutOnlyError) Error() string { return "no reply" }
func (timeoutOnlyError) Timeout() bool { return true }

type wrappingError struct{ err error }

func (e *wrappingError) Error() string { return e.err.Error() }
func (e *wrappingError) Unwrap() error { return e.err }

func TestErrorsThatOnlySayThatTheyGaveUp(t *testing.T) {
	for name, c := range map[string]struct {
		result error
		kept   time.Duration
	}{
		"gRPC":                {errors.New("rpc error: code = DeadlineExceeded desc = stream terminated"), defaultHold},
		"wrapped as text":     {fmt.Errorf("save: %s", context.Canceled.Error()), defaultHold},
		"only Timeout":        {fmt.Errorf("save: %w", timeoutOnlyError{}), defaultHold},
		"a driver's timeout":  {errors.New("invalid connection"), defaultHold},
		"the server's own":    {errors.New("canceling statement due to lock timeout"), 0},
		"another error":       {errCause, 0},
		"its methods panic":   {(*wrappingError)(nil), 0},
		"it wraps such a one": {&wrappingError{(*wrappingError)(nil)}, 0},
	} {
		t.Run(name, func(t *testing.T) {
			inMemory(t, func(t *testing.T, l *Locker, _ *holdfasttest.Server) {
				err := l.Do(t.Context(), "k", func(context.Context) error { time.Sleep(time.Second); return c.result })
				require.True(t, err == c.result) //nolint:errorlint,testifylint // The methods of the error may panic.
				require.Equal(t, c.kept, freeAfter(t, l, "k"))
			})
		})
	}
}

func TestTextOfATimeoutKeepsTheKeysForAsLongAsTheWorkSuggests(t *testing.T) {
	inMemory(t, func(t *testing.T, l *Locker, _ *holdfasttest.Server) {
		proxy := errors.New("504 Gateway Time-out")
		require.ErrorIs(t, l.Do(t.Context(), "at once", failingAfter(0, proxy)), proxy)
		require.Zero(t, keptFor(t, l, "at once"))

		require.NoError(t, l.Do(t.Context(), "outer", func(ctx context.Context) error {
			require.ErrorIs(t, l.Do(ctx, "inner", failingAfter(12*time.Millisecond, proxy), WithHoldAfterCancel(time.Minute)), proxy)
			return nil
		}))
		require.Equal(t, 36*time.Millisecond, keptFor(t, l, "inner"))
		require.Equal(t, 36*time.Millisecond, keptFor(t, l, "outer"))
	})
}

// A TCP proxy closes the connection at its timeout, but at once if it has no backend.
func TestLostConnectionKeepsTheKeyOnlyAfterLongWork(t *testing.T) {
	inMemory(t, func(t *testing.T, l *Locker, _ *holdfasttest.Server) {
		for worked, want := range map[time.Duration]time.Duration{
			499 * time.Millisecond: 0, 500 * time.Millisecond: 1500 * time.Millisecond, 5 * time.Second: 3 * time.Second,
		} {
			key := worked.String()
			require.ErrorIs(t, l.Do(t.Context(), key, failingAfter(worked, driver.ErrBadConn)), driver.ErrBadConn)
			require.Equal(t, want, keptFor(t, l, key), key)
		}
		require.Error(t, l.Do(t.Context(), "no hold", failingAfter(time.Second, driver.ErrBadConn), WithHoldAfterCancel(0)))
		require.Zero(t, keptFor(t, l, "no hold"))
	})
}

func TestHoldCountsFromTheLatestInterruption(t *testing.T) {
	for name, c := range map[string]struct {
		then func(ctx context.Context, l *Locker) error
		kept time.Duration
	}{
		"an undo times out": {func(ctx context.Context, _ *Locker) error { return timingOut(ctx) }, defaultHold},
		"it drains": {func(ctx context.Context, _ *Locker) error {
			time.Sleep(5 * time.Second)
			return ctx.Err()
		}, 0},
		"it works until its maximum hold": {func(ctx context.Context, _ *Locker) error {
			time.Sleep(time.Minute - defaultLeastTime + time.Second)
			return ctx.Err()
		}, defaultHold - time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			inMemory(t, func(t *testing.T, l *Locker, _ *holdfasttest.Server) {
				require.Error(t, l.Do(cancelledAfter(t, time.Second), "k", func(ctx context.Context) error {
					<-ctx.Done()
					return c.then(ctx, l)
				}, WithMaxHold(time.Minute)))
				require.Equal(t, c.kept, freeAfter(t, l, "k"))
			})
		})
	}
	inMemory(t, func(t *testing.T, l *Locker, _ *holdfasttest.Server) {
		require.ErrorIs(t, l.Do(cancelledAfter(t, time.Second), "k", func(ctx context.Context) error {
			return l.Do(ctx, "inner", canceledWork, WithoutCancel())
		}, WithMaxHold(time.Minute)), ErrMaxHold)
		require.Equal(t, defaultHold, freeAfter(t, l, "k"), "the maximum hold has interrupted the inner work")
	})
}

func TestInterruptedDoAllIsReleasedInBatches(t *testing.T) {
	for name, fn := range map[string]func(*Locker) work{
		"it gives up":      func(*Locker) work { return timingOut },
		"its maximum hold": func(*Locker) work { return canceledWork },
		"Close": func(l *Locker) work {
			return func(ctx context.Context) error {
				go func() { _ = l.Close() }() // It ends with the release.
				return canceledWork(ctx)
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
				var single atomic.Int32
				l := intercepted(t, m, func(ctx context.Context, cmd redis.Cmder, next redis.ProcessHook) error {
					if runs(cmd, lua.Release) {
						single.Add(1)
					}
					return next(ctx, cmd)
				})
				warm(t, l)
				single.Store(0)
				keys := numberedKeys(100)
				require.Error(t, l.DoAll(t.Context(), keys, fn(l), WithMaxHold(time.Minute)))
				require.Zero(t, single.Load())
				other := memLocker(t, m)
				for _, key := range keys {
					held := tryAcquire(t.Context(), other, key).refusal(t)
					require.True(t, held.Kept)
					require.Equal(t, defaultHold, held.TTL)
				}
			})
		})
	}
}

func TestFailedAcquireAllKeepsNoKeyForItsMinimumHold(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		l, keys := memLocker(t, m), numberedKeys(20)
		hold(t, memLocker(t, m), keys[19])
		_, err := l.TryAcquireAll(t.Context(), keys, WithMinHold(time.Minute))
		require.ErrorIs(t, err, ErrNotAcquired)
		time.Sleep(time.Second)
		require.Equal(t, keys[19:], m.Keys())
	})
}

func TestRefusalSaysThatAKeyIsOnlyKept(t *testing.T) {
	scene := func(t *testing.T, l *Locker) {
		k := hold(t, l, "k", WithMinHold(3*time.Second))
		require.False(t, tryAcquire(t.Context(), l, "k").refusal(t).Kept)
		require.NoError(t, k.Release())
		for _, refused := range []outcome{tryAcquire(t.Context(), l, "k"), acquire(t.Context(), l, "k", WithWait(time.Second))} {
			held := refused.refusal(t)
			require.True(t, held.Kept)
			require.Regexp(t, `is no longer held by .* is kept for another [123][.0-9]*s`, held.Error())
		}

		// One permit is kept, and the holder of the other is at work.
		hold(t, l, "pool", WithLimit(2))
		require.NoError(t, hold(t, l, "pool", WithLimit(2), WithMinHold(time.Second)).Release())
		require.False(t, tryAcquire(t.Context(), l, "pool", WithLimit(2)).refusal(t).Kept)
	}
	inMemory(t, func(t *testing.T, l *Locker, _ *holdfasttest.Server) { scene(t, l) })
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) { scene(t, memLocker(t, m)) })
}

// lineCounter counts the lines of a log that contain a text.
type lineCounter struct {
	text string
	n    atomic.Int32
}

func (c *lineCounter) Write(line []byte) (int, error) {
	if strings.Contains(string(line), c.text) {
		c.n.Add(1)
	}
	return len(line), nil
}

func TestInterruptionOfShortWorkIsLoggedOnce(t *testing.T) {
	for name, c := range map[string]struct {
		leaves time.Duration
		fn     func(*Locker) work
		opts   []Option
		lines  int32
	}{
		"hung work": {leaves: time.Second, lines: 1},
		"hung inner work": {leaves: time.Second, lines: 1, fn: func(l *Locker) work {
			return func(ctx context.Context) error { return l.Do(ctx, "inner", canceledWork) }
		}},
		"work that succeeds all the same": {leaves: time.Second, fn: func(*Locker) work {
			return func(ctx context.Context) error { <-ctx.Done(); return nil }
		}},
		"a long job": {leaves: time.Minute},
		"a stream":   {leaves: time.Second, opts: []Option{WithCancelDelay(0), WithHoldAfterCancel(0)}},
	} {
		t.Run(name, func(t *testing.T) {
			eachUse(t, func(t *testing.T, run use, _ *Locker, server *holdfasttest.Server) {
				log := &lineCounter{text: "work interrupted"}
				l := closeAtEnd(t, server.Locker(WithLogger(slog.New(slog.NewTextHandler(log, nil)))))
				fn := canceledWork
				if c.fn != nil {
					fn = c.fn(l)
				}
				_ = run(cancelledAfter(t, c.leaves), l, "k", fn, c.opts...)
				synctest.Wait()
				require.Equal(t, c.lines, log.n.Load())
			}, functionUses)
		})
	}
}
