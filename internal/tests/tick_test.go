package tests

import (
	"context"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/alicebob/miniredis/v2"
	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	. "github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/holdfasttest"
	"github.com/holdfast-go/holdfast/internal/faultproxy"
	"github.com/holdfast-go/holdfast/store"
)

// Replicas whose timers began at different moments run each tick once, and none waits.
func TestEachTickRunsOnce(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		var runs atomic.Int32
		together(50, func(i int) {
			l := memLocker(t, m)
			time.Sleep(50*time.Second + time.Duration(i%5)*5*time.Second)
			for range 3 {
				start := time.Now()
				err := l.Do(t.Context(), "job", func(context.Context) error { runs.Add(1); time.Sleep(7 * time.Second); return nil }, EachTick(time.Minute))
				if err != nil {
					assert.ErrorIs(t, err, ErrNotAcquired)
					assert.Zero(t, time.Since(start))
				}
				time.Sleep(time.Minute - time.Since(start))
			}
		})
		require.EqualValues(t, 3, runs.Load())
		time.Sleep(tickMemory)
		require.Empty(t, m.Keys())
	})
}

// A success between a replica's first look and its grant is seen.
func TestTickThatSucceedsMeanwhile(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		planned := ForTick(time.Now())
		slow := intercepted(t, m, func(ctx context.Context, cmd redis.Cmder, next redis.ProcessHook) error {
			if cmd.Name() == "set" {
				assert.NoError(t, memLocker(t, m).Do(ctx, "job", noWork, planned))
			}
			return next(ctx, cmd)
		})
		require.ErrorIs(t, slow.Do(t.Context(), "job", func(context.Context) error { return errDead }, planned), ErrNotAcquired)
	})
}

// The success of a replica that has lost its server is not recorded. It is told so, and a later one runs the tick.
func TestTickOfAReplicaThatIsCutOff(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		c, other, planned := memClient(t, m), memLocker(t, m), ForTick(time.Now())
		err := newTestLocker(t, c).Do(t.Context(), "job", func(context.Context) error { return c.Close() }, planned)
		requireError(t, err, ErrUnavailable, "may run again")
		require.ErrorIs(t, other.Do(t.Context(), "job", noWork, planned), ErrNotAcquired)
		time.Sleep(defaultTTL)
		require.NoError(t, other.Do(t.Context(), "job", noWork, planned))
	})
}

// readOnlyFor has the network refuse all scripts for a while.
func (n *network) readOnlyFor(d time.Duration) {
	end, isScript := time.Now().Add(d), func(name string) bool { return name == "eval" || name == "evalsha" }
	n.Inject(faultproxy.Rule{
		Match: func(cmd []string) bool { return isScript(cmd[0]) && time.Now().Before(end) },
		Do:    faultproxy.Refuse("READONLY replica"),
	})
}

// WithWait lets a tick wait for its server. It stays the tick that was nearest when Do was called.
func TestTickWaitsThroughAFailover(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		n, job, planned := newNetwork(t, m), func(context.Context) error { return nil }, time.Now()
		l, each := newTestLocker(t, n.client(t)), EachTick(10*time.Second)
		n.readOnlyFor(8 * time.Second)
		require.ErrorIs(t, l.Do(t.Context(), "job", job, each), ErrUnavailable)
		require.ErrorContains(t, l.Do(t.Context(), "job", job, each, WithWait(time.Second)), "READONLY")
		require.NoError(t, l.Do(t.Context(), "job", job, each, WithWait(time.Minute)))
		require.ErrorIs(t, l.Do(t.Context(), "job", job, ForTick(planned)), ErrNotAcquired)
		require.NoError(t, l.Do(t.Context(), "job", job, each), "the next tick")

		n.readOnlyFor(time.Minute)
		time.AfterFunc(time.Second, func() { _ = l.Close() })
		require.ErrorIs(t, l.Do(t.Context(), "job", job, each, WithWait(time.Hour)), ErrClosed)
	})
}

// A failover that the lock outlasts does not cost the record.
func TestTickIsRecordedAfterAFailover(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		n := newNetwork(t, m)
		l := newTestLocker(t, n.client(t), ForTick(time.Now()))
		job := func(context.Context) error { n.readOnlyFor(defaultTTL / 2); return nil }
		require.NoError(t, l.Do(t.Context(), "job", job))
		require.ErrorIs(t, l.Do(t.Context(), "job", job), ErrNotAcquired)
	})
}

func TestHolderRunsATickDuringShutdown(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		l, job, tick := memLocker(t, m), func(context.Context) error { return nil }, ForTick(time.Now())
		k := hold(t, l, "k")
		time.AfterFunc(0, func() { _ = l.Shutdown(t.Context()) })
		time.Sleep(time.Second)
		require.ErrorIs(t, l.Do(t.Context(), "job", job, tick), ErrClosed)
		require.NoError(t, l.Do(k.Context(), "job", job, tick))
	})
}

func TestTickIsNotReentrant(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		l := memLocker(t, m, Reentrant(), ForTick(time.Now()))
		require.ErrorIs(t, l.Do(t.Context(), "job", func(ctx context.Context) error {
			return l.Do(ctx, "job", func(context.Context) error { return nil })
		}), ErrNotAcquired)
	})
}

func TestWaitBoundsATickOnASilentServer(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		n, job := newNetwork(t, m), func(context.Context) error { return nil }
		l := newTestLocker(t, n.client(t), EachTick(time.Minute))
		n.Hang()
		for wait, want := range map[time.Duration]time.Duration{
			time.Millisecond: briefAttempt, time.Second: time.Second, 7 * time.Second: 7 * time.Second,
		} {
			start := time.Now()
			require.ErrorIs(t, l.Do(t.Context(), "job", job, WithWait(wait)), ErrUnavailable)
			require.InDelta(t, want, time.Since(start), float64(50*time.Millisecond), wait)
		}
	})
}

// The server may fail between the read of the record and the acquisition.
func TestTickWaitsForItsAcquisition(t *testing.T) {
	for name, c := range map[string]struct {
		fault faultproxy.Action
		wait  time.Duration
		want  error
	}{
		"refused":     {faultproxy.Refuse("LOADING the data set"), time.Minute, nil},
		"reply lost":  {faultproxy.DropReply(), time.Minute, nil},
		"out of time": {faultproxy.Hang(), time.Second, ErrUnavailable},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
				n, start := newNetwork(t, m), time.Now()
				l := newTestLocker(t, n.client(t), ForTick(start), WithWait(c.wait))
				n.Inject(faultproxy.Rule{Do: c.fault, Match: func(cmd []string) bool {
					return strings.Contains(strings.Join(cmd, " "), start.UTC().Format(time.RFC3339)) && time.Since(start) < 8*time.Second
				}})
				require.ErrorIs(t, l.Do(t.Context(), "job", func(context.Context) error {
					asked := time.Now()
					require.ErrorIs(t, l.Do(t.Context(), "job", func(context.Context) error { return nil }), ErrNotAcquired)
					require.Zero(t, time.Since(asked), "nobody waits for another replica")
					return nil
				}), c.want)
				require.Less(t, time.Since(start), c.wait+50*time.Millisecond)
			})
		})
	}
}

// The run is over, so not even the cancellation of its context ends the attempts at once.
func TestSuccessThatCannotBeRecordedIsReported(t *testing.T) {
	for name, c := range map[string]struct {
		losesLock bool
		tries     time.Duration
	}{
		"under the lock": {tries: 30 * time.Second},
		"after a loss":   {losesLock: true, tries: releaseLimit},
	} {
		t.Run(name, func(t *testing.T) {
			inMemory(t, func(t *testing.T, direct *Locker, server *holdfasttest.Server) {
				l := fakeLocker(t, readOnlyTicks{direct.Store(), direct.Store().(store.TickStore), time.Now().Add(time.Hour)})
				var finished time.Time
				err := l.Do(t.Context(), "job", func(ctx context.Context) error {
					if c.losesLock {
						server.Lose("job")
						<-ctx.Done()
					}
					finished = time.Now()
					return nil
				}, OnSchedule(eachMidnight{}))
				require.ErrorIs(t, err, ErrUnavailable)
				require.ErrorContains(t, err, "may run again")
				requireBetween(t, time.Since(finished), c.tries, c.tries+2*time.Second)
			})
		})
	}
}

// Each tick has a lock of its own, but their tokens must come from one counter.
func TestTicksDrawTheirTokensFromTheSourceOfTheJob(t *testing.T) {
	scheduleBubble(t, func(t *testing.T, l *Locker, _ logLines) {
		source := &counting{keys: make(chan string, 1)}
		source.n.Store(41)
		require.NoError(t, l.Do(t.Context(), "job", func(ctx context.Context) error {
			require.EqualValues(t, 42, LockFrom(ctx).Token())
			return nil
		}, EachTick(time.Hour), WithFencing(source)))
		require.Equal(t, "job", <-source.keys)
	})
}

func TestJobWithoutAWaitTriesItsSourceOnce(t *testing.T) {
	scheduleBubble(t, func(t *testing.T, l *Locker, log logLines) {
		err := l.Do(t.Context(), "job", noWork, OnSchedule(eachMidnight{}), sourceDownFor(time.Hour, refuseToken))
		requireError(t, err, ErrUnavailable, errDead)
		synctest.Wait()
		require.Empty(t, log, "no retry is announced")
	})
}
