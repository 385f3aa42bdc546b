package machines

import (
	"context"
	"crypto/rand"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/internal/redistest"
)

const (
	grace     = 3 * time.Second
	allowance = time.Second      // how much later than the client a Locker may be
	idleTime  = 20 * time.Second // longer than a Locker keeps its connections
	patience  = 60 * time.Second
)

// afterFailover is how soon locks must work after a failover, however long the client takes. Nothing can cut short
// the reads of 5 s each that go-redis spends on a frozen Sentinel.
var afterFailover = map[string]time.Duration{"killed": 10 * time.Second, "vanished": 10 * time.Second, "frozen": 30 * time.Second}

// scene is a set of servers, and what happens to them.
type scene struct {
	client   func() redis.UniversalClient
	fail     func()
	failOver func() // waits for the new primary; nil: the primary stays
}

type fault = func(*network, *redistest.Server)

var scenes = map[string]func(*testing.T, *network, fault) scene{
	"one server": func(t *testing.T, n *network, f fault) scene {
		s := redistest.Start(t)
		return scene{
			client: func() redis.UniversalClient { return s.Client(func(o *redis.Options) { o.Dialer = n.dial }) },
			fail:   func() { f(n, s) },
			failOver: func() {
				time.Sleep(2 * time.Second)
				s.Kill()
				s.Restart()
				n.vanished.Clear()
			},
		}
	},
	"Sentinel: the primary":         func(t *testing.T, n *network, f fault) scene { return sentinelScene(t, n, f, true, false) },
	"Sentinel: the one in use":      func(t *testing.T, n *network, f fault) scene { return sentinelScene(t, n, f, false, true) },
	"Sentinel: a machine with both": func(t *testing.T, n *network, f fault) scene { return sentinelScene(t, n, f, true, true) },
	"Cluster: a primary": func(t *testing.T, n *network, f fault) scene {
		set := redistest.StartCluster(t, 1)
		replica := set.AddReplica(0)
		return scene{
			client: func() redis.UniversalClient {
				return set.Client(func(o *redis.ClusterOptions) { o.Addrs, o.Dialer = []string{replica.Addr()}, n.dial })
			},
			fail:     func() { f(n, set.Nodes[0]) },
			failOver: func() { require.NoError(t, replica.Admin().Do(t.Context(), "cluster", "failover", "takeover").Err()) },
		}
	},
}

// sentinelScene loses the primary, the Sentinel that the clients have chosen, or both.
func sentinelScene(t *testing.T, n *network, f fault, primary, sentinel bool) scene {
	set := redistest.StartSentinel(t)
	var failed atomic.Bool
	s := scene{
		client: func() redis.UniversalClient {
			return set.Client(func(o *redis.FailoverOptions) {
				o.Dialer = func(ctx context.Context, network, addr string) (net.Conn, error) {
					if !failed.Load() && slices.Contains(set.SentinelAddrs()[1:], addr) {
						return nil, net.ErrClosed // so the first is chosen
					}
					return n.dial(ctx, network, addr)
				}
			})
		},
		fail: func() {
			failed.Store(true)
			if sentinel {
				f(n, set.Sentinels[0])
			}
			if primary {
				f(n, set.Primary)
			}
		},
	}
	if primary {
		s.failOver = func() { set.WaitFailover(patience) }
	}
	return s
}

// runner makes calls until one succeeds that has begun after the fault.
type runner struct {
	call  func() error
	works atomic.Pointer[time.Time]
}

func (r *runner) run(ctx context.Context, failed *atomic.Bool) {
	for ctx.Err() == nil {
		counts := failed.Load()
		if r.call() == nil && counts {
			now := time.Now()
			r.works.Store(&now)
			return
		}
		time.Sleep(100 * time.Millisecond)
	}
}

// pair is a plain client and a Locker, each with a client of its own.
type pair struct{ plain, locker runner }

func newPair(t *testing.T, s scene) *pair {
	plain := s.client()
	l, err := holdfast.New(s.client(), holdfast.WithLogger(slog.New(slog.DiscardHandler)))
	require.NoError(t, err)
	t.Cleanup(func() { _ = l.Close() })
	p := new(pair)
	p.plain.call = func() error { return plain.SetNX(t.Context(), rand.Text(), 1, time.Second).Err() }
	p.locker.call = func() error {
		k, err := l.Acquire(t.Context(), rand.Text())
		go func() { _ = k.Release() }() // ends within 5 s
		return err
	}
	return p
}

// stalls adds up the times in which this process has not been scheduled, until ctx is canceled.
func stalls(ctx context.Context) *atomic.Int64 {
	const step = 20 * time.Millisecond
	sum := new(atomic.Int64)
	go func() { // ends with ctx
		for ctx.Err() == nil {
			start := time.Now()
			time.Sleep(step)
			if late := time.Since(start) - step; late > step {
				sum.Add(int64(late))
			}
		}
	}()
	return sum
}

// play takes a busy, an idle and a new pair through a scene. It returns their times, and what is wrong with them.
func play(t *testing.T, s scene, limit time.Duration) (row string, faults []string) {
	var failed atomic.Bool
	start := func(p *pair) {
		go p.plain.run(t.Context(), &failed)  // ends with the test
		go p.locker.run(t.Context(), &failed) // ends with the test
	}
	busy, idle, fresh := newPair(t, s), newPair(t, s), newPair(t, s)
	require.NoError(t, idle.plain.call())
	require.NoError(t, idle.locker.call())
	start(busy)
	time.Sleep(idleTime)

	stalled := stalls(t.Context())
	s.fail()
	failed.Store(true)
	began, allowed := time.Now(), allowance
	start(idle)
	start(fresh)
	if s.failOver != nil {
		s.failOver()
		allowed += grace
	}
	recovered := time.Now()
	for _, p := range []struct {
		name string
		*pair
	}{{"busy", busy}, {"idle", idle}, {"new", fresh}} {
		redistest.Eventually(t, patience, "the "+p.name+" Locker works", func() bool { return p.locker.works.Load() != nil })
		ours, slack := *p.locker.works.Load(), time.Duration(stalled.Load())
		theirs := "later"
		if plain := p.plain.works.Load(); plain != nil {
			theirs = fmt.Sprintf("%.1f", plain.Sub(began).Seconds())
			if ours.Sub(*plain) > allowed+slack {
				faults = append(faults, fmt.Sprintf("the %s Locker is %v later than the client", p.name, ours.Sub(*plain)))
			}
		}
		if ours.Sub(recovered) > limit+slack {
			faults = append(faults, fmt.Sprintf("the %s Locker works only %v after the failover", p.name, ours.Sub(recovered)))
		}
		row += fmt.Sprintf(" %.1f / %s |", ours.Sub(began).Seconds(), theirs)
	}
	return fmt.Sprintf(" %.1f |%s", recovered.Sub(began).Seconds(), row), faults
}

func TestSideBySide(t *testing.T) {
	redistest.Long(t)
	redis.SetLogger(silent{})
	var mu sync.Mutex
	var wg sync.WaitGroup
	rows := make(map[string]string)
	for where, newScene := range scenes {
		for how, f := range faults {
			for transport, secure := range map[string]bool{"plain": false, "TLS": true} {
				name := where + ", " + how + ", " + transport
				wg.Go(func() { // not t.Parallel, which would run only as many as there are processors: they mostly sleep
					// Both sides retry at their own pace, so a busy machine can make either miss a round. A fault shows each time.
					const attempts = 3
					for n, passed := 1, false; !passed && n <= attempts; n++ {
						passed = true
						t.Run(name, func(t *testing.T) {
							row, faults := play(t, newScene(t, newNetwork(t, secure), f), afterFailover[how])
							if passed = len(faults) == 0; n < attempts {
								t.Log(faults)
							} else {
								assert.Empty(t, faults)
							}
							mu.Lock()
							defer mu.Unlock()
							rows[name] = row
						})
					}
				})
			}
		}
	}
	wg.Wait()
	table := []string{"seconds after the fault, Locker / client", "| fault | recovered | busy | idle | new |"}
	for _, name := range slices.Sorted(maps.Keys(rows)) {
		table = append(table, "| "+name+" |"+rows[name])
	}
	t.Log(strings.Join(table, "\n"))
}

type silent struct{}

func (silent) Printf(context.Context, string, ...any) {}
