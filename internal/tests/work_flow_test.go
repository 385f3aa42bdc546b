package tests

import (
	"context"
	"runtime"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	. "github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/fencing"
	"github.com/holdfast-go/holdfast/holdfasttest"
)

// taskContext has the lifetime of a program, and the values of the work that has started the task.
type taskContext struct {
	context.Context
	values context.Context
}

func (c taskContext) Value(key any) any { return c.values.Value(key) }

func TestOldLossLeavesABackgroundTaskAlone(t *testing.T) {
	eachUse(t, func(t *testing.T, run use, l *Locker, server *holdfasttest.Server) {
		var tasks []context.Context
		require.Error(t, l.Do(t.Context(), "outer", func(ctx context.Context) error {
			require.NoError(t, l.Do(ctx, "released before", func(inner context.Context) error {
				tasks = []context.Context{taskContext{t.Context(), ctx}, taskContext{t.Context(), inner}}
				return nil
			}))
			return loseAndWait(server, "outer")(ctx)
		}))
		for _, task := range tasks {
			time.Sleep(24 * time.Hour)
			require.NoError(t, run(task, l, "k", lasting(time.Second)))
		}
	}, handleUses, functionUses)
}

func TestGateLeavesTheLocksOfABackgroundTaskAlone(t *testing.T) {
	inMemory(t, func(t *testing.T, l *Locker, _ *holdfasttest.Server) {
		holdWithTimeout := func(ctx context.Context, key string) *Lock {
			wait, cancel := context.WithTimeout(ctx, time.Second)
			defer cancel()
			return holdIn(t, wait, l, key)
		}
		own, err := fencing.NewGate()
		require.NoError(t, err)
		var inFlow *Lock
		var ofTask []*Lock
		require.Error(t, overtakenAfter(t, t.Context(), time.Second, func(ctx context.Context) error {
			inFlow = holdWithTimeout(ctx, "in the flow")
			task := context.WithoutCancel(ctx)
			first := holdWithTimeout(task, "first")
			ofTask = append(ofTask, first, holdWithTimeout(first.Context(), "second"))
			require.NoError(t, own.Do(task, "own", 1, func(ctx context.Context) error {
				ofTask = append(ofTask, holdWithTimeout(ctx, "in a Gate of its own"))
				return nil
			}))
			return canceledWork(ctx)
		}))
		require.ErrorIs(t, inFlow.Err(), fencing.ErrStale)
		staysHeld(t, time.Second, ofTask...)
	})
}

func TestInnerWorkHearsThatAClosedLockerHasLetItsLockExpire(t *testing.T) {
	for name, opts := range map[string][]Option{
		"the default lease":            nil,
		"a lease that Close cuts":      {WithTTL(time.Hour)},
		"a lease that ends very early": {WithMaxHold(time.Second)},
	} {
		t.Run(name, func(t *testing.T) {
			inMemory(t, func(t *testing.T, l *Locker, server *holdfasttest.Server) {
				closed := server.Locker(quiet())
				outer, err := closed.Acquire(t.Context(), "outer", opts...)
				require.NoError(t, err)
				inner := holdIn(t, outer.Context(), l, "inner", WithoutCancel())
				canceled := inBackground(func() time.Time { return ends(inner) })
				require.Error(t, closed.Close())
				at := <-canceled
				require.WithinDuration(t, outer.ValidUntil(), at, 0)
				require.ErrorIs(t, inner.Err(), ErrLost)
			})
		})
	}
	inMemory(t, func(t *testing.T, l *Locker, server *holdfasttest.Server) {
		closed := server.Locker(quiet())
		outer, err := closed.Acquire(t.Context(), "outer")
		require.NoError(t, err)
		inner := holdIn(t, outer.Context(), l, "inner", WithoutCancel())
		require.Error(t, closed.Close())
		require.NoError(t, outer.Release())
		staysHeld(t, time.Minute, inner)
	})
}

func TestInnerWorkHearsThatCloseHasReleasedItsOuterLock(t *testing.T) {
	inMemory(t, func(t *testing.T, l *Locker, server *holdfasttest.Server) {
		closed := server.Locker(quiet(), WithMargin(0))
		outer, err := closed.Acquire(t.Context(), "outer")
		require.NoError(t, err)
		inner := holdIn(t, outer.Context(), l, "inner", WithoutCancel())
		require.NoError(t, closed.Close())
		require.ErrorIs(t, inner.Err(), ErrLost)
	})
}

func TestChainOfLocksInAGateAllocatesLinearly(t *testing.T) {
	inMemory(t, func(t *testing.T, l *Locker, _ *holdfasttest.Server) {
		gate, err := fencing.NewGate()
		require.NoError(t, err)
		allocations := func(n int) float64 {
			return testing.AllocsPerRun(1, func() {
				require.NoError(t, gate.Do(t.Context(), "resource", 1, func(ctx context.Context) error {
					k := holdIn(t, ctx, l, "first")
					for _, key := range numberedKeys(n) {
						next := holdIn(t, k.Context(), l, key)
						require.NoError(t, k.Release())
						k = next
					}
					return k.Release()
				}))
			})
		}
		require.Less(t, allocations(200), 20*allocations(20))
	})
}

// The watchdog of a Locker without locks does not run.
func TestReentrantCallOnAnotherLockerFollowsItsCaller(t *testing.T) {
	inMemory(t, func(t *testing.T, l *Locker, server *holdfasttest.Server) {
		caller, cancel := context.WithTimeoutCause(hold(t, l, "k").Context(), time.Second, errCause)
		defer cancel()
		other := closeAtEnd(t, newLockerOn(t, l))
		require.Error(t, other.Do(caller, "k", canceledAt(t, defaultLeastTime, errCause), Reentrant()))
	})
}

func newLockerOn(t *testing.T, l *Locker) *Locker {
	other, err := NewWithStore(l.Store(), quiet())
	require.NoError(t, err)
	return other
}

func TestEndOfAnAcquireAllWithInnerLocksIsLinear(t *testing.T) {
	allocated := func(n int, closes bool) (bytes uint64) {
		inMemory(t, func(t *testing.T, l *Locker, server *holdfasttest.Server) {
			own := closeAtEnd(t, server.Locker(quiet(), WithMargin(0)))
			all, err := own.AcquireAll(t.Context(), numberedKeys(n))
			require.NoError(t, err)
			for _, key := range numberedKeys(n) {
				holdIn(t, all.Context(), l, "inner "+key, WithoutCancel())
			}
			var before, after runtime.MemStats
			runtime.ReadMemStats(&before)
			if closes {
				require.NoError(t, own.Close())
			} else {
				require.NoError(t, all.Release())
			}
			synctest.Wait()
			runtime.ReadMemStats(&after)
			bytes = after.TotalAlloc - before.TotalAlloc
		})
		return bytes
	}
	for _, closes := range []bool{false, true} {
		require.Less(t, allocated(1000, closes), 20*allocated(100, closes))
	}
}

func TestInnerDeadlineJustBeforeTheOuterAppliesOnTime(t *testing.T) {
	for name, opts := range map[string][]Option{"renewed": nil, "a fixed lease that ends later": {WithTTL(5 * time.Minute), WithoutRenewal()}} {
		t.Run(name, func(t *testing.T) {
			inMemory(t, func(t *testing.T, l *Locker, _ *holdfasttest.Server) {
				require.NoError(t, l.Do(timeoutAfter(t, time.Minute), "outer", func(ctx context.Context) error {
					deadline, _ := ctx.Deadline()
					step, cancel := context.WithDeadline(ctx, deadline.Add(-100*time.Millisecond))
					defer cancel()
					require.ErrorIs(t, l.Do(step, "inner", canceledWork), context.DeadlineExceeded)
					require.Equal(t, 100*time.Millisecond, time.Until(deadline))
					return ctx.Err()
				}, opts...))
			})
		})
	}
}

func TestCloseIsNoLossForAReentrantCall(t *testing.T) {
	for range 100 {
		synctest.Test(t, func(t *testing.T) {
			l, _ := holdfasttest.New(quiet(), WithMargin(0), WithoutCancel())
			time.AfterFunc(time.Second, func() { _ = l.Close() })
			_ = l.Do(t.Context(), "k", func(ctx context.Context) error {
				err := l.Do(ctx, "k", func(ctx context.Context) error {
					<-ctx.Done()
					return context.Cause(ctx)
				}, Reentrant())
				require.ErrorIs(t, err, ErrClosed)
				require.NotErrorIs(t, err, ErrLost)
				return nil
			})
			_ = l.Close()
		})
	}
}

func TestLongWorkSeesItsTrueDeadline(t *testing.T) {
	eachUse(t, func(t *testing.T, run use, l *Locker, _ *holdfasttest.Server) {
		end := time.Now().Add(time.Minute)
		err := run(timeoutAfter(t, time.Minute), l, "k", func(ctx context.Context) error {
			deadline, _ := ctx.Deadline()
			require.Equal(t, end, deadline)
			return canceledWork(ctx)
		})
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.Equal(t, end, time.Now())
	}, functionUses)
}
