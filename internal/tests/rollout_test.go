package tests

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/alicebob/miniredis/v2"
	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	. "github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/internal/redistest"
)

// A taker waits for the lock "k" as one library does, and returns how to release it, or nil if ctx is canceled.
type taker func(ctx context.Context) (release func())

// setNX takes the lock as redsync does, with a pause of 50 to 250 ms between tries.
func setNX(client *redis.Client) taker {
	return func(ctx context.Context) func() {
		for ctx.Err() == nil {
			if client.SetNX(context.Background(), "k", "b2xkIGxpYnJhcnk=", time.Minute).Val() {
				return func() { client.Del(context.Background(), "k") }
			}
			time.Sleep(50*time.Millisecond + rand.N(200*time.Millisecond))
		}
		return nil
	}
}

func byLocker(l *Locker) taker {
	return func(ctx context.Context) func() {
		k, err := l.Acquire(ctx, "k", WithoutCancel())
		if err != nil {
			return nil
		}
		return func() { _ = k.Release() }
	}
}

// side is the workers of one library.
type side struct {
	take    taker
	workers int
}

// compete lets both sides compete for some virtual time, and returns the grants for each worker of either.
func compete(t *testing.T, span, pause time.Duration, sides ...side) (grants []float64) {
	ctx := timeoutAfter(t, span)
	counts := make([]atomic.Int64, len(sides))
	var holders atomic.Int64
	together(len(sides), func(i int) {
		together(sides[i].workers, func(int) {
			for release := sides[i].take(ctx); release != nil; release = sides[i].take(ctx) {
				assert.EqualValues(t, 1, holders.Add(1))
				counts[i].Add(1)
				time.Sleep(100 * time.Millisecond)
				holders.Add(-1)
				release()
				time.Sleep(rand.N(2 * pause))
			}
		})
	})
	for i, s := range sides {
		grants = append(grants, float64(counts[i].Load())/float64(s.workers))
	}
	return grants
}

func TestWithoutQueueSharesWithOtherLibraries(t *testing.T) {
	redistest.Long(t)
	for _, workers := range [][2]int{{2, 6}, {6, 2}} {
		bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
			old, ours := setNX(memClient(t, m)), byLocker(memLocker(t, m, WithoutQueue()))
			grants := compete(t, time.Minute, 100*time.Millisecond, side{old, workers[0]}, side{ours, workers[1]})
			require.Greater(t, slices.Min(grants), slices.Max(grants)/2, "%v workers: %v", workers, grants)
		})
	}
}

// While the option is being removed, processes that still have it do not starve behind the queue of the others.
// When those have gone, the queue does not feed itself.
func TestWithoutQueueBesideProcessesThatQueue(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		polling, queueing := byLocker(memLocker(t, m, WithoutQueue())), byLocker(memLocker(t, m))
		grants := compete(t, 20*time.Second, 20*time.Millisecond, side{polling, 2}, side{queueing, 6})
		require.Greater(t, grants[0], grants[1]/4, "%v", grants)

		var wg sync.WaitGroup
		defer wg.Wait()
		wg.Go(func() { compete(t, 20*time.Second, 20*time.Millisecond, side{polling, 8}) })
		wg.Go(func() {
			ctx := timeoutAfter(t, 3*time.Second)
			together(3, func(int) {
				for release := queueing(ctx); release != nil; release = queueing(ctx) {
					time.Sleep(time.Second)
					release()
				}
			})
		})
		time.Sleep(10 * time.Second)
		for range 10 {
			require.False(t, m.Exists("{k}:queue"))
			time.Sleep(time.Second)
		}
	})
}

func TestWithoutQueueTakesNoPlace(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		l := memLocker(t, m, WithoutQueue(), WithMaxWaiters(1))
		require.False(t, l.Guarantees().Fair)
		_, err := New(memClient(t, m), WithoutQueue(), RequireGuarantees(Guarantees{Fair: true}))
		require.ErrorContains(t, err, "WithoutQueue")

		k := hold(t, memLocker(t, m), "k")
		waiter := acquiring(t.Context(), l, "k")
		time.Sleep(5 * time.Second)
		require.Equal(t, []string{"k"}, m.Keys())
		require.True(t, errorAs[*HeldError](t, acquire(t.Context(), l, "k").err).Full)
		require.NoError(t, k.Release())
		next := granted(t, waiter, 200*time.Millisecond+slack)
		for info, err := range l.List(t.Context(), "*") {
			require.NoError(t, err)
			require.NoError(t, l.Break(t.Context(), info.Key, info.Owner))
		}
		require.ErrorIs(t, next.Release(), ErrLost, "it was listed and broken like any other")
	})
}

// A wait that is shorter than a few polls must not starve either.
func TestWithoutQueueJoinsAtOnce(t *testing.T) {
	for holder, joins := range map[string]bool{"queues": true, "reads": true, "polls": false, "polls, and has released": false, "foreign": false} {
		bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
			polling, queueing := memLocker(t, m, WithoutQueue()), memLocker(t, m)
			switch holder {
			case "queues":
				hold(t, queueing, "k")
			case "reads":
				hold(t, polling, "k", Shared())
			case "polls":
				hold(t, polling, "k")
			case "polls, and has released":
				require.NoError(t, hold(t, polling, "k", WithMinHold(time.Minute)).Release())
			default:
				require.NoError(t, m.Set("k", "foreign"))
			}
			for _, l := range []*Locker{queueing, polling} {
				acquiring(t.Context(), l, "k")
				time.Sleep(10 * time.Millisecond)
			}
			require.Equal(t, joins, len(infoOf(t, queueing, "k").Waiters) == 2, holder)
		})
	}
}

// Another library announces no release, so the first waiter polls, whatever its kind and without any option.
func TestWaiterNoticesForeignRelease(t *testing.T) {
	for _, kind := range []Option{WithTTL(time.Minute), Shared(), WithLimit(2)} {
		bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
			old, l := setNX(memClient(t, m)), memLocker(t, m, kind)
			for i := range 10 {
				release := old(t.Context())
				waiter := acquiring(t.Context(), l, "k")
				time.Sleep(time.Duration(30+170*i) * time.Millisecond)
				release()
				require.NoError(t, granted(t, waiter, 200*time.Millisecond+slack).Release())
			}
		})
	}
}

func TestPollsBehindForeignHoldersShareCalls(t *testing.T) {
	networkBubble(t, func(t *testing.T, m *miniredis.Miniredis, n *network) {
		l := newTestLocker(t, n.client(t))
		for i := range 30 {
			require.NoError(t, m.Set(fmt.Sprint("k", i), "foreign"))
			acquiring(t.Context(), l, fmt.Sprint("k", i))
			time.Sleep(time.Millisecond)
		}
		time.Sleep(time.Second)
		before := n.CountMatch(isWait)
		time.Sleep(time.Second)
		requireBetween(t, n.CountMatch(isWait)-before, 5, 21)
	})
}

func TestMistakesAreLoggedOnce(t *testing.T) {
	for advice, option := range map[string]Option{
		"WithWait is probably a mistake: 5 is a time.Duration of 5ns; write 5*time.Second": WithWait(5),
		"WithWait is probably a mistake: 5000 ":                                            WithWait(5000),
		"ForTick is probably a mistake: its time ":                                         ForTick(time.UnixMicro(1)),
	} {
		for _, toConstructor := range []bool{false, true} {
			bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
				var log lossReports
				defaults, own := log.options(), []Option{option}
				if toConstructor {
					defaults, own = append(defaults, option), []Option{WithTTL(time.Minute)}
				}
				l := memLocker(t, m, defaults...)
				for i := range 3 {
					_ = l.Do(t.Context(), fmt.Sprint("k", i), noWork, own...)
				}
				synctest.Wait()
				require.Equal(t, 1, strings.Count(strings.Join(log.lines, ""), advice), "%s in %q", advice, log.lines)
			})
		}
	}
}

func TestSharedAndTicksAreMistakesOnlyForAllLocks(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		var log lossReports
		l := memLocker(t, m, log.options()...)
		planned := ForTick(time.Now().Truncate(time.Minute))
		for _, o := range []Option{Shared(), WithWait(0), WithWait(time.Millisecond), WithMargin(0), planned} {
			require.NoError(t, l.Do(t.Context(), "k", noWork, o))
		}
		require.Empty(t, log.lines)
		for i, c := range []struct {
			name   string
			option Option
		}{{"Shared", Shared()}, {"ForTick", planned}, {"EachTick", EachTick(time.Hour)}, {"OnSchedule", eachMultipleOf(time.Hour)}} {
			memLocker(t, m, append(log.options(), c.option)...)
			require.Len(t, log.lines, i+1)
			require.Contains(t, log.lines[i], c.name+" is probably a mistake: given to the constructor")
		}
	})
}

func TestForeignValueIsShownOnlyByInspect(t *testing.T) {
	for _, value := range []string{"hunter2", `{"key":"hunter2","file":"a/550e8400-e29b-41d4-a716-446655440000.png"}`} {
		bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
			var log lossReports
			l, ctx := memLocker(t, m, log.options()...), t.Context()
			require.NoError(t, m.Set("k", value))
			require.Equal(t, value, infoOf(t, l, "k").Owner)
			_, tried := l.TryAcquire(ctx, "k")
			_, waited := l.Acquire(ctx, "k", WithWait(5*time.Second))
			_, read := l.Acquire(ctx, "k", Shared(), WithWait(5*time.Second))
			_, limited := l.TryAcquire(ctx, "k", WithLimit(2))
			_, all := l.AcquireAll(ctx, []string{"j", "k"}, WithWait(0))
			job := l.Do(ctx, "k", noWork, eachMultipleOf(time.Hour))
			detached := l.ReleaseDetached(ctx, "k", "web-1")
			acquiring(ctx, l, "k")
			time.Sleep(time.Second)
			_, full := l.Acquire(ctx, "k", WithMaxWaiters(1))
			for _, err := range []error{tried, waited, read, limited, all, job, detached, full} {
				held := errorAs[*HeldError](t, err)
				require.True(t, held.Foreign, err)
				require.Empty(t, held.Holder)
				require.ErrorContains(t, err, "held by a foreign value without expiry")
				require.NotContains(t, err.Error(), "hunter2")
			}
			require.ErrorContains(t, full, "queue is full")
			m.SetTTL("k", 8*time.Second)
			requireError(t, l.Break(ctx, "k", "other"), ErrNotHeld, "but by a foreign value that expires in 8s")
			synctest.Wait()
			require.Contains(t, strings.Join(log.lines, ""), "a foreign value")
			require.NotContains(t, strings.Join(log.lines, ""), "hunter2")
		})
	}
}

func TestWriterPassesOverlappingReadersWithoutQueue(t *testing.T) {
	for name, kind := range map[string]Option{"readers": Shared(), "places": WithLimit(8)} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
				lockers := memLockers(t, m, 2, WithoutQueue())
				ctx, stop := context.WithCancel(t.Context())
				var readers sync.WaitGroup
				defer readers.Wait()
				defer stop()
				for range 4 {
					time.Sleep(25 * time.Millisecond)
					readers.Go(func() {
						for ctx.Err() == nil {
							_ = lockers[0].Do(ctx, "k", func(context.Context) error { time.Sleep(100 * time.Millisecond); return nil }, kind)
						}
					})
				}
				require.NoError(t, lockers[1].Do(t.Context(), "k", noWork, WithWait(200*time.Millisecond)))
			})
		})
	}
}
