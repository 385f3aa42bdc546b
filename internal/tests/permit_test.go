package tests

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/alicebob/miniredis/v2"
	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	. "github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/fencing"
	"github.com/holdfast-go/holdfast/holdfasttest"
)

// These tests of WithPermit run on virtual time.

// transcode calls Do with one of two permits of "tenant", and with the only one of "all".
func transcode(ctx context.Context, l *Locker, key string, fn work, opts ...Option) error {
	return l.Do(ctx, key, fn, append([]Option{WithPermit("tenant", 2), WithPermit("all", 1)}, opts...)...)
}

// occupyFor takes the only permit of a semaphore for some time.
func occupyFor(t *testing.T, l *Locker, key string, d time.Duration) {
	k := hold(t, l, key, WithLimit(1), WithMaxHold(Unlimited))
	release := time.AfterFunc(d, func() { _ = k.Release() })
	t.Cleanup(func() { release.Stop() })
}

func mustNotRun(t *testing.T) work {
	return func(context.Context) error {
		t.Error("the function has run")
		return nil
	}
}

// crowding counts the functions that run at once.
type crowding struct {
	mu               sync.Mutex
	now, peak, begun int
}

func (c *crowding) around(fn work) work {
	add := func(n int) {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.now += n
		c.peak, c.begun = max(c.peak, c.now), c.begun+max(n, 0)
	}
	return func(ctx context.Context) error {
		add(1)
		defer add(-1)
		return fn(ctx)
	}
}

// The last jobs wait for longer than the maximum hold.
func TestPermitsKeepAllLimits(t *testing.T) {
	withReplicas(t, func(t *testing.T, r *replicas) {
		var all crowding
		var tenants [3]crowding
		together(24, func(i int) {
			l, fn := closeAtEnd(t, r.server.Locker(r.logger())), all.around(tenants[i/8].around(lasting(3*time.Minute)))
			assert.NoError(t, l.Do(t.Context(), fmt.Sprint("video:", i), fn, WithPermit(fmt.Sprint("tenant:", i/8), 2), WithPermit("all", 4)))
		})
		require.Equal(t, 4, all.peak)
		require.Equal(t, 2, max(tenants[0].peak, tenants[1].peak, tenants[2].peak))
		require.Empty(t, r.server.Locks())
		require.Empty(t, r.log.String())
	})
}

func TestPermitsAreTakenInTheOrderGiven(t *testing.T) {
	inMemory(t, func(t *testing.T, l *Locker, _ *holdfasttest.Server) {
		occupyFor(t, l, "tenant:big", time.Hour)
		for i := range 5 {
			inBackground(func() error {
				return l.Do(t.Context(), fmt.Sprint("video:", i), noWork, WithPermit("tenant:big", 1), WithPermit("all", 1))
			})
		}
		synctest.Wait()
		require.NoError(t, l.Do(t.Context(), "small", noWork, WithPermit("tenant:small", 1), WithPermit("all", 1), WithWait(0)))
	})
}

func TestWaitForPermitsEnds(t *testing.T) {
	const end = 12 * time.Minute
	for name, c := range map[string]struct {
		interrupt func(l *Locker, server *holdfasttest.Server, cancel func())
		opts      []Option
		want      error
		within    time.Duration
	}{
		"with WithWait, which counts the wait for the key": {opts: []Option{WithWait(end)}, want: ErrNotAcquired},
		"with the context": {interrupt: func(_ *Locker, _ *holdfasttest.Server, cancel func()) { cancel() }, want: context.Canceled},
		"with the context, despite WithoutCancel": {
			interrupt: func(_ *Locker, _ *holdfasttest.Server, cancel func()) { cancel() }, opts: []Option{WithoutCancel()}, want: context.Canceled,
		},
		"with Shutdown":                      {interrupt: func(l *Locker, _ *holdfasttest.Server, _ func()) { _ = l.Shutdown(context.Background()) }, want: ErrClosed},
		"with the loss of the key":           {interrupt: func(_ *Locker, s *holdfasttest.Server, _ func()) { s.Lose("video") }, want: ErrLost, within: 10 * time.Second},
		"with the loss of an earlier permit": {interrupt: func(_ *Locker, s *holdfasttest.Server, _ func()) { s.Lose("tenant") }, want: ErrLost, within: 10 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			inMemory(t, func(t *testing.T, other *Locker, server *holdfasttest.Server) {
				l, start := closeAtEnd(t, server.Locker(quiet())), time.Now()
				occupyFor(t, other, "video", 5*time.Minute)
				occupyFor(t, other, "all", oneDay)
				ctx, cancel := context.WithCancel(t.Context())
				defer cancel()
				if c.interrupt != nil {
					time.AfterFunc(end, func() { c.interrupt(l, server, cancel) })
				}
				require.ErrorIs(t, transcode(ctx, l, "video", mustNotRun(t), append(c.opts, WithMinHold(2*time.Hour))...), c.want)
				requireBetween(t, time.Since(start), end, end+c.within)
				require.NoError(t, other.DoAll(t.Context(), []string{"video", "tenant"}, noWork, WithWait(0)))
			})
		})
	}
}

func TestLossOfAPermitEndsTheWork(t *testing.T) {
	inMemory(t, func(t *testing.T, l *Locker, server *holdfasttest.Server) {
		err := transcode(t.Context(), l, "video", func(ctx context.Context) error {
			server.Lose("tenant")
			<-ctx.Done()
			assert.ErrorIs(t, LockFrom(ctx).Err(), ErrLost)
			return context.Cause(ctx)
		})
		require.Equal(t, "tenant", errorAs[*LostError](t, err).Key)
	})
}

func TestShutdownLetsWorkWithPermitsFinish(t *testing.T) {
	inMemory(t, func(t *testing.T, l *Locker, _ *holdfasttest.Server) {
		running := inBackground(func() error {
			return transcode(t.Context(), l, "video:1", func(ctx context.Context) error {
				time.Sleep(time.Minute)
				return l.Do(ctx, "account", noWork, WithPermit("bank", 1))
			})
		})
		synctest.Wait()
		waiting := inBackground(func() error { return transcode(t.Context(), l, "video:2", mustNotRun(t)) })
		synctest.Wait()
		require.NoError(t, l.Shutdown(t.Context()))
		require.NoError(t, <-running)
		require.ErrorIs(t, <-waiting, ErrClosed)
	})
}

func TestHoldsCountFromTheLastPermit(t *testing.T) {
	extendAfter := func(d time.Duration) work {
		return func(ctx context.Context) error {
			time.Sleep(d)
			return LockFrom(ctx).Extend(ctx, 20*time.Minute)
		}
	}
	untilDone := func(fn work) work {
		return func(ctx context.Context) error {
			err := fn(ctx)
			<-ctx.Done()
			return errors.Join(err, context.Cause(ctx))
		}
	}
	for name, c := range map[string]struct {
		fn   work
		opts []Option
		hold time.Duration
	}{
		"by default":                    {noWork, nil, 10 * time.Minute},
		"below the TTL":                 {noWork, []Option{WithMaxHold(5 * time.Second)}, 5 * time.Second},
		"raised by Extend":              {extendAfter(time.Minute), nil, 20 * time.Minute},
		"raised by Extend just in time": {extendAfter(10*time.Minute - time.Second), nil, 20 * time.Minute},
	} {
		t.Run(name, func(t *testing.T) {
			inMemory(t, func(t *testing.T, l *Locker, _ *holdfasttest.Server) {
				const wait = 11*time.Minute + 3*time.Second
				occupyFor(t, l, "all", wait)
				start := time.Now()
				err := transcode(t.Context(), l, "video", untilDone(c.fn), c.opts...)
				require.ErrorIs(t, err, ErrMaxHold)
				require.ErrorContains(t, err, "maximum hold of "+c.hold.String())
				require.Equal(t, wait+c.hold, time.Since(start))
			})
		})
	}
}

func TestMinHoldKeepsOnlyTheOwnKeyAfterTheLastPermit(t *testing.T) {
	inMemory(t, func(t *testing.T, l *Locker, _ *holdfasttest.Server) {
		occupyFor(t, l, "all", 2*time.Minute)
		require.NoError(t, transcode(t.Context(), l, "video", noWork, WithMinHold(time.Minute)))
		require.NoError(t, transcode(t.Context(), l, "other", noWork, WithWait(0)))
		acquire(t.Context(), l, "video").after(t, time.Minute).lock(t)
	})
}

func TestWorkWithPermitsGetsItsTimeAfterTheWait(t *testing.T) {
	inMemory(t, func(t *testing.T, l *Locker, _ *holdfasttest.Server) {
		occupyFor(t, l, "all", time.Minute)
		start := time.Now()
		err := transcode(timeoutAfter(t, time.Minute+time.Second), l, "video", lasting(time.Hour))
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.Equal(t, time.Minute+25*time.Second, time.Since(start))
	})
}

// Nothing else ends a flow that is stuck in a nested wait.
func TestOuterHoldCountsAWaitForPermits(t *testing.T) {
	inMemory(t, func(t *testing.T, l *Locker, _ *holdfasttest.Server) {
		occupyFor(t, l, "all", time.Hour)
		for _, key := range []string{"video", "outer"} {
			start := time.Now()
			err := l.Do(t.Context(), "outer", func(ctx context.Context) error { return transcode(ctx, l, key, mustNotRun(t), Reentrant()) })
			require.ErrorIs(t, err, ErrMaxHold)
			require.ErrorContains(t, err, "waits for nested locks count too")
			require.Less(t, time.Since(start), 11*time.Minute)
		}
	})
}

func TestFunctionWithPermitsSeesItsOwnLock(t *testing.T) {
	inMemory(t, func(t *testing.T, l *Locker, _ *holdfasttest.Server) {
		hold(t, l, "port", WithLimit(3))
		require.NoError(t, transcode(t.Context(), l, "port", func(ctx context.Context) error {
			k := LockFrom(ctx)
			assert.Equal(t, "port", k.Key())
			assert.Equal(t, 1, k.Slot())
			assert.NotZero(t, k.Token())
			requireClaim(t, ctx, k.Claim())
			return nil
		}, WithFencing(), WithLimit(3), RequireGuarantees(Guarantees{Tokens: TokensCounter})))
	})
}

func TestNestedCallsKnowThePermitsOfTheirFlow(t *testing.T) {
	inMemory(t, func(t *testing.T, l *Locker, _ *holdfasttest.Server) {
		require.NoError(t, transcode(t.Context(), l, "video", func(ctx context.Context) error {
			assert.ErrorIs(t, l.Do(ctx, "video", mustNotRun(t)), ErrDeadlock)
			assert.ErrorIs(t, transcode(ctx, l, "audio", mustNotRun(t)), ErrDeadlock)
			return transcode(ctx, l, "audio", func(ctx context.Context) error {
				assert.Equal(t, "audio", LockFrom(ctx).Key())
				assert.Len(t, infoOf(t, l, "tenant").Holders, 1)
				return nil
			}, Reentrant())
		}))
	})
}

func TestDeadlockThroughTheKeyOfACallThatWaitsForPermits(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		l, start := memLocker(t, m), time.Now()
		first := inBackground(func() error {
			return transcode(t.Context(), l, "video:1", func(ctx context.Context) error {
				time.Sleep(2 * time.Second)
				return l.Do(ctx, "video:2", noWork)
			})
		})
		time.Sleep(time.Second)
		require.ErrorIs(t, transcode(t.Context(), memLocker(t, m), "video:2", mustNotRun(t)), ErrDeadlock)
		require.NoError(t, <-first)
		require.Less(t, time.Since(start), 25*time.Second)
	})
}

func TestAcquireAllWithPermits(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		l := memLocker(t, m)
		own := []string{"z", "y", "x", "w", "v", "u", "t", "s"} // So many are released in a batch.
		all, err := l.AcquireAll(t.Context(), own, WithPermit("tenant", 2), WithPermit("gpu", 1), WithFencing())
		require.NoError(t, err)
		require.Equal(t, []*Lock{all.Lock("z"), all.Lock("tenant"), all.Lock("gpu")}, all.All()[7:])
		require.NotZero(t, all.Token("z"))
		require.Zero(t, all.Token("gpu"))
		_, hasClaim := fencing.ClaimFrom(all.Context())
		require.False(t, hasClaim)

		_, err = l.TryAcquireAll(t.Context(), []string{"a", "b"}, WithPermit("tenant", 2), WithPermit("gpu", 1))
		require.Equal(t, "gpu", errorAs[*HeldError](t, err).Key)
		require.NoError(t, all.Release())
		require.NoError(t, l.DoAll(t.Context(), append(own, "a", "b", "tenant", "gpu"), noWork, WithWait(0)))
	})
}

// A call that has stepped back from its keys takes its permits only when it has all of them again.
func TestDoAllWithPermitsStepsBack(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		l := memLocker(t, m)
		busy := hold(t, l, "b")
		done := inBackground(func() error {
			return l.DoAll(t.Context(), []string{"a", "b"}, func(context.Context) error {
				assert.Len(t, infoOf(t, l, "all").Holders, 1)
				return nil
			}, WithPermit("all", 1))
		})
		synctest.Wait()
		require.NoError(t, l.Do(t.Context(), "a", noWork, WithPermit("all", 1), WithWait(20*time.Second)))
		require.NoError(t, busy.Release())
		require.NoError(t, <-done)
	})
}

func TestPermitsAreLabeled(t *testing.T) {
	long := strings.Repeat("x", 3990)
	for name, c := range map[string]struct{ given, want map[string]string }{
		"without labels":      {nil, map[string]string{"for": "video"}},
		"beside the caller's": {map[string]string{"user": "ann", "for": "fun"}, map[string]string{"user": "ann", "for": "video"}},
	} {
		inMemory(t, func(t *testing.T, l *Locker, _ *holdfasttest.Server) {
			require.NoError(t, transcode(t.Context(), l, "video", func(context.Context) error {
				synctest.Wait()
				assert.Equal(t, c.want, infoOf(t, l, "tenant").Holders[0].Labels, name)
				return nil
			}, WithLabels(c.given)))
		})
	}
	inMemory(t, func(t *testing.T, l *Locker, _ *holdfasttest.Server) {
		full := WithLabels(map[string]string{"a": long[:3700]})
		require.NoError(t, transcode(t.Context(), l, long[:500], noWork, full), "labels that leave no room are no error")
	})
}

func TestPermitsAreRefusedByName(t *testing.T) {
	inMemory(t, func(t *testing.T, l *Locker, server *holdfasttest.Server) {
		ctx, p, fn := t.Context(), WithPermit("all", 1), mustNotRun(t)
		errOf := func(_ any, err error) error { return err }
		hit := func(context.Context) (int, bool, error) { return 1, true, nil }
		plainStore := fakeLocker(t, struct{ Store }{server.Locker().Store()})
		for cause, err := range map[string]error{
			"a constructor":          errOf(NewWithStore(l.Store(), p)),
			"with Acquire":           errOf(l.Acquire(ctx, "k", p)),
			"and TryAcquire":         errOf(l.TryAcquire(ctx, "k", p)),
			"Attach":                 errOf(l.Attach(ctx, "k", "someone/01", p)),
			"Diagnose":               errOf(Diagnose(ctx, struct{ *redis.Client }{}, p)),
			"Lead":                   l.Lead(ctx, "k", fn, p),
			"Fill":                   errOf(Fill(ctx, l, "k", hit, func(context.Context) (int, error) { return 1, nil }, p)),
			"OnSchedule":             l.Do(ctx, "k", fn, p, OnSchedule(Every(time.Hour))),
			"0): the limit must be":  l.Do(ctx, "k", fn, WithPermit("all", 0)),
			"must be 1 to 1000":      l.Do(ctx, "k", fn, WithPermit("all", 1001)),
			"empty key":              l.Do(ctx, "k", fn, WithPermit("", 1)),
			"including the prefix":   l.Do(ctx, "k", fn, WithPermit(strings.Repeat("k", 1<<20), 1)),
			"the call's own key":     l.DoAll(ctx, []string{"a", "all"}, fn, p),
			"own key; give":          l.Repeat(ctx, "all", Every(oneDay), fn, p),
			"that semaphore twice":   l.Do(ctx, "k", fn, p, WithPermit("all", 2)),
			"store does not support": plainStore.Do(ctx, "k", fn, p),
		} {
			require.ErrorIs(t, err, ErrInvalid, cause)
			require.ErrorContains(t, err, "WithPermit(")
			require.ErrorContains(t, err, cause)
		}
		require.Empty(t, server.Locks())
	})
}

// Each waiter holds another key. One heartbeat keeps all their entries, and what each of them holds.
func TestBacklogForPermitsSharesItsHeartbeats(t *testing.T) {
	networkBubble(t, func(t *testing.T, m *miniredis.Miniredis, n *network) {
		const waiters, seconds = 30, 10
		l := newTestLocker(t, n.client(t))
		occupyFor(t, memLocker(t, m), "all", time.Minute)
		var results []<-chan error
		for i := range waiters {
			results = append(results, inBackground(func() error { return l.Do(t.Context(), fmt.Sprint("video:", i), noWork, WithPermit("all", 1)) }))
			time.Sleep(time.Millisecond)
		}
		writes := n.watch("hset", "{all}:waiters")
		time.Sleep(seconds * time.Second)
		require.Less(t, int(writes.Load()), 6*seconds)
		queue := infoOf(t, l, "all").Waiters
		require.Len(t, queue, waiters)
		for i, w := range queue {
			require.Equal(t, []string{fmt.Sprint("video:", i)}, w.Holds)
		}
		for _, result := range results {
			require.NoError(t, <-result)
		}
	})
}

func TestExtendReachesThePermits(t *testing.T) {
	const ttl = 30 * time.Minute
	extendAndWork := func(ctx context.Context) error {
		if err := LockFrom(ctx).Extend(ctx, ttl); err != nil {
			return err
		}
		return lasting(ttl / 2)(ctx)
	}
	synctest.Test(t, func(t *testing.T) {
		l, _ := holdfasttest.New()
		defer l.Close()
		require.NoError(t, l.Do(t.Context(), "k", extendAndWork, WithoutRenewal(), WithPermit("p", 1)), "a fixed lease")
		require.NoError(t, l.Do(t.Context(), "k", func(ctx context.Context) error {
			return l.Do(ctx, "k", extendAndWork, Reentrant(), WithPermit("p", 1))
		}), "the key is held already")

		all, err := l.AcquireAll(t.Context(), []string{"k"}, WithPermit("p", 1))
		require.NoError(t, err)
		require.NoError(t, all.Lock("p").Release())
		require.NoError(t, all.Lock("k").Extend(t.Context(), ttl), "a permit has been released")
	})
}
