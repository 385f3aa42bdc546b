package tests

import (
	"context"
	"errors"
	"fmt"
	"net"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"

	. "github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/internal/memredis"
)

// These tests run on virtual time. In them a process starts while Redis restarts without its data.

// silentUntil returns a client whose dials to a server get no reply before a moment. TCP repeats them once a second.
func (e *endpoint) silentUntil(s *memredis.Server, back time.Time) *redis.Client {
	return memredis.Client(e.t, e.network, s.Addr(), func(o *redis.Options) {
		o.Dialer = func(ctx context.Context, network, addr string) (net.Conn, error) {
			for time.Now().Before(back) {
				select {
				case <-time.After(time.Second):
				case <-ctx.Done():
					return nil, ctx.Err()
				}
			}
			return e.network.Dial(ctx, network, addr)
		}
	})
}

// The address leads to the restarted server only after a while, and the new process gets there before the holder.
func TestRestartBehindAReadinessProbe(t *testing.T) {
	outages := map[string]func(e *endpoint) *Locker{
		"refused": func(e *endpoint) *Locker {
			p := e.newcomer()
			time.AfterFunc(time.Second, p.cutOff())
			return p.Locker
		},
		"silent": func(e *endpoint) *Locker {
			return newTestLocker(e.t, e.adapt(e.silentUntil(e.server(), time.Now().Add(time.Second))))
		},
	}
	for name, newcomer := range outages {
		for _, unready := range []time.Duration{0, 5 * time.Second, 55 * time.Second} {
			t.Run(fmt.Sprint(name, " after ", unready), func(t *testing.T) {
				endpointBubble(t, func(t *testing.T, e *endpoint) {
					holder := e.process(WithTTL(5 * time.Minute))
					k := hold(t, holder.Locker, "k")
					heal := holder.cutOff()
					e.server().Restart()
					time.Sleep(unready)

					got := acquiring(t.Context(), newcomer(e), "k")
					time.Sleep(2500 * time.Millisecond)
					require.Empty(t, got, "a second holder")
					heal()
					time.Sleep(afterGrace)
					require.Empty(t, got, "a second holder")
					require.Equal(t, k.Owner(), e.server().Data()["k"])
					releaseHeld(t, k)
				})
			})
		}
	}
}

// The application has used its client, so the pool has a connection. It stands in before any command fails.
func TestBriefRestartThatOnlyADialSees(t *testing.T) {
	refused := &net.OpError{Op: "dial", Err: syscall.ECONNREFUSED}
	for name, c := range map[string]struct {
		dialErr              error
		restarts, wantsGrace bool
	}{
		"dials are refused":            {dialErr: refused, restarts: true, wantsGrace: true},
		"a tunnel refuses them":        {dialErr: errors.New("ssh: rejected: connect failed"), restarts: true, wantsGrace: true},
		"the restart is over":          {restarts: true},
		"the pool's connection is fit": {dialErr: &net.OpError{Op: "dial", Err: syscall.EMFILE}},
	} {
		t.Run(name, func(t *testing.T) {
			endpointBubbleWith(t, "go-redis", func(t *testing.T, e *endpoint) {
				e.server().Restart()
				var dialsFail atomic.Bool
				client := memredis.Client(t, e.network, e.server().Addr(), func(o *redis.Options) {
					o.Dialer = func(ctx context.Context, network, addr string) (net.Conn, error) {
						if dialsFail.Load() {
							return nil, c.dialErr
						}
						return e.network.Dial(ctx, network, addr)
					}
				})
				require.NoError(t, client.Ping(t.Context()).Err())
				if c.restarts {
					e.server().Restart()
				}
				dialsFail.Store(c.dialErr != nil)
				time.AfterFunc(50*time.Millisecond, func() { dialsFail.Store(false) })

				began := time.Now()
				releaseHeld(t, acquire(t.Context(), newTestLocker(t, client), "k").lock(t))
				require.Equal(t, c.wantsGrace, time.Since(began) > defaultGrace, time.Since(began))
			})
		})
	}
}

// The pool's idle connection has been closed, as a load balancer does, and the Locker's first dial is merely slow.
func TestClosedConnectionOfThePoolIsNoSignOfARestart(t *testing.T) {
	endpointBubbleWith(t, "go-redis", func(t *testing.T, e *endpoint) {
		e.server().Restart()
		proxy := e.network.NewProxy(t, e.server().Addr())
		var nextDialIsSlow atomic.Bool
		client := memredis.Client(t, e.network, proxy.Addr(), func(o *redis.Options) {
			o.Dialer = func(ctx context.Context, network, addr string) (net.Conn, error) {
				if nextDialIsSlow.Swap(false) {
					time.Sleep(500 * time.Millisecond)
				}
				return e.network.Dial(ctx, network, addr)
			}
		})
		require.NoError(t, client.Ping(t.Context()).Err())
		proxy.CutAll()
		nextDialIsSlow.Store(true)

		began := time.Now()
		releaseHeld(t, acquire(t.Context(), newTestLocker(t, client), "k").lock(t))
		require.Less(t, time.Since(began), time.Second)
		require.NotZero(t, client.PoolStats().StaleConns, "the pool has found its connection closed")
	})
}

// The application needs a connection while the Locker tests the only idle one.
func TestGrowingPoolIsNoSignOfARestart(t *testing.T) {
	endpointBubbleWith(t, "go-redis", func(t *testing.T, e *endpoint) {
		e.server().Restart()
		proxy := e.network.NewProxy(t, e.server().Addr())
		proxy.Slow(2 * time.Millisecond)
		var nextDialFails atomic.Bool
		client := memredis.Client(t, e.network, proxy.Addr(), func(o *redis.Options) {
			o.PoolSize = enoughConns
			o.Dialer = func(ctx context.Context, network, addr string) (net.Conn, error) {
				if nextDialFails.Swap(false) {
					return nil, &net.OpError{Op: "dial", Err: syscall.EMFILE}
				}
				return e.network.Dial(ctx, network, addr)
			}
		})
		require.NoError(t, client.Ping(t.Context()).Err())
		nextDialFails.Store(true)
		time.AfterFunc(time.Millisecond, func() { client.Get(t.Context(), "other") })

		began := time.Now()
		releaseHeld(t, acquire(t.Context(), newTestLocker(t, client), "k").lock(t))
		require.Less(t, time.Since(began), time.Second)
		require.Greater(t, client.PoolStats().TotalConns, uint32(1), "the pool has grown")
	})
}

// The first reply comes at once, from another shard. Only the dial shows that this one was away.
func TestSilentRestartOfAShard(t *testing.T) {
	for silence, waits := range map[time.Duration]bool{0: false, 11 * time.Second: true} {
		endpointBubbleWith(t, "go-redis", func(t *testing.T, e *endpoint) {
			restarted := e.start()
			restarted.SetReplicas(1)
			restarted.Restart()
			shards := map[string]*redis.Client{
				"a": e.silentUntil(e.server(), time.Now()),
				"b": e.silentUntil(restarted, time.Now().Add(silence)),
			}
			ring := redis.NewRing(&redis.RingOptions{
				Addrs:              map[string]string{"a": "a", "b": "b"},
				NewClient:          func(o *redis.Options) *redis.Client { return shards[o.Addr] },
				HeartbeatFn:        func(context.Context, *redis.Client) bool { return true },
				HeartbeatFrequency: time.Hour,
			})
			t.Cleanup(func() { _ = ring.Close() })
			keys := map[*redis.Client]string{}
			for n := 0; len(keys) < len(shards); n++ {
				shard, err := ring.GetShardClientForKey(fmt.Sprint(n))
				require.NoError(t, err)
				keys[shard] = fmt.Sprint(n)
			}
			l := newTestLocker(t, ring)
			releaseHeld(t, hold(t, l, keys[shards["a"]]))
			time.Sleep(10 * time.Second)

			began := time.Now()
			releaseHeld(t, acquire(t.Context(), l, keys[shards["b"]]).lock(t))
			require.Equal(t, waits, time.Since(began) > 3*time.Second, time.Since(began))
		})
	}
}

func TestNoGraceWithoutASignOfARestart(t *testing.T) {
	outage := func(t *testing.T, p *process) {
		heal := p.cutOff()
		require.ErrorIs(t, acquire(t.Context(), p.Locker, "k", WithWait(time.Second)).err, ErrUnavailable)
		heal()
	}
	for name, before := range map[string]func(t *testing.T, e *endpoint, p *process){
		"an outage of a young server that has a record": func(t *testing.T, e *endpoint, p *process) {
			e.process()
			outage(t, p)
		},
		"an outage of an old server without a record": func(t *testing.T, _ *endpoint, p *process) {
			time.Sleep(time.Minute)
			outage(t, p)
		},
		"a read": func(t *testing.T, _ *endpoint, p *process) {
			_, err := p.Leader(t.Context(), "other")
			require.ErrorContains(t, err, "nobody leads")
		},
		"a canceled call": func(t *testing.T, _ *endpoint, p *process) {
			ctx, cancel := context.WithCancel(t.Context())
			cancel()
			require.ErrorIs(t, acquire(ctx, p.Locker, "k").err, context.Canceled)
		},
	} {
		t.Run(name, func(t *testing.T) {
			endpointBubble(t, func(t *testing.T, e *endpoint) {
				e.server().Restart()
				p := e.newcomer()
				before(t, e, p)
				time.Sleep(5 * time.Second)
				releaseHeld(t, acquire(t.Context(), p.Locker, "k").after(t, 0).lock(t))
			})
		})
	}
}
