package tests

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"

	. "github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/fencing"
	"github.com/holdfast-go/holdfast/internal/memredis"
	"github.com/holdfast-go/holdfast/store/redisconn"
)

// The five rules of package failover, off the main road.

// forwardTo makes the primary a proxy that keeps its connections, and sends their commands to next.
func (e *endpoint) forwardTo(next *memredis.Server) {
	e.server().Intercept(func(name string, args []string, run func() any) any {
		if name == "HELLO" {
			return run()
		}
		return next.Do(name, args...)
	})
}

// Rule 1.
func TestNothingIsPutBackBehindAProxy(t *testing.T) {
	ownConnectionsBubble(t, func(t *testing.T, e *endpoint) {
		holder, rival := e.process(), e.process()
		replica := e.lag()
		k := hold(t, holder.Locker, "k")
		e.forwardTo(replica)
		releaseHeld(t, tryAcquire(t.Context(), rival.Locker, "k").lock(t))
		time.Sleep(afterGrace)
		lostBecause(t, k, LostGone)
		require.NotContains(t, replica.Data(), "k")
	})
}

// Rule 1.
func TestDeletedLockStaysDeletedAfterExtend(t *testing.T) {
	endpointBubble(t, func(t *testing.T, e *endpoint) {
		k := hold(t, e.process().Locker, "k")
		require.NoError(t, k.Extend(t.Context(), time.Minute))
		time.Sleep(2 * checkEvery)
		e.server().Do("del", "k")
		e.crashTo(e.lag())
		time.Sleep(afterGrace)
		lostBecause(t, k, LostGone)
		require.NotContains(t, e.server().Data(), "k")
	})
}

// Rule 1. The latest stamp is older than the TTL at some of these moments.
func TestDeletedLockStaysDeletedWithAShortTTL(t *testing.T) {
	for age := 20 * time.Second; age < 25*time.Second; age += time.Second {
		endpointBubbleWith(t, "go-redis", func(t *testing.T, e *endpoint) {
			k := hold(t, e.process().Locker, "k", WithTTL(3*time.Second))
			time.Sleep(age)
			e.server().Do("del", "k")
			e.crashTo(e.lag())
			time.Sleep(afterGrace)
			require.ErrorIs(t, k.Err(), ErrLost, age)
		})
	}
}

// Rule 2.
func TestHolderIsToldBeforeTheGraceEnds(t *testing.T) {
	endpointBubble(t, func(t *testing.T, e *endpoint) {
		holder, rival := e.process(), e.process()
		replica := e.lag()
		k := hold(t, holder.Locker, "k")
		replica.Intercept(func(name string, args []string, run func() any) any {
			if strings.HasPrefix(name, "EVAL") && strings.Contains(strings.Join(args, " "), k.Owner()) {
				return errors.New("LOADING Redis is loading the dataset in memory")
			}
			return run()
		})
		e.crashTo(replica)
		hold(t, rival.Locker, "k")
		require.ErrorIs(t, k.Err(), ErrLost)
	})
}

// laggingBubble runs fn with a holder whose wrapped client stays on the former primary. failOver promotes a replica that
// lacks the holder's locks, and returns when a rival has "k" there.
func laggingBubble(t *testing.T, fn func(t *testing.T, holder *Locker, failOver func())) {
	t.Helper()
	endpointBubbleWith(t, "go-redis", func(t *testing.T, e *endpoint) {
		rival := e.process()
		e.adapt = func(c *redis.Client) redis.UniversalClient { return struct{ redis.UniversalClient }{c} }
		holder, replica := e.process(), e.lag()
		fn(t, holder.Locker, func() {
			e.server().SetReplicas(0)
			e.moveTo(replica)
			rival.cutOff()()
			hold(t, rival.Locker, "k")
		})
	})
}

// Rule 2, wherever the failover falls between two checks.
func TestLaggingHolderIsToldFirst(t *testing.T) {
	for age := time.Duration(0); age < checkEvery; age += checkEvery / 10 {
		laggingBubble(t, func(t *testing.T, holder *Locker, failOver func()) {
			k := hold(t, holder, "k")
			time.Sleep(age)
			failOver()
			require.ErrorIs(t, k.Err(), ErrLost, age)
		})
	}
}

// After many refused dials, the pool of a wrapped client finds the new primary up to a second after the Locker has.
func TestWrappedClientKeepsItsLockAfterACrash(t *testing.T) {
	for outage := 12 * time.Second; outage < 13*time.Second; outage += 100 * time.Millisecond {
		endpointBubbleWith(t, "go-redis", func(t *testing.T, e *endpoint) {
			e.adapt = func(c *redis.Client) redis.UniversalClient {
				small := memredis.Client(t, e.network, c.Options().Addr, func(o *redis.Options) {
					o.Dialer, o.PoolSize = c.Options().Dialer, 30 // it pauses after so many failed dials
				})
				return struct{ redis.UniversalClient }{small}
			}
			holder, replica := e.process(), e.lag()
			k := hold(t, holder.Locker, "k")
			e.server().Kill()
			time.Sleep(outage)
			e.moveTo(replica)
			time.Sleep(afterGrace)
			require.NoError(t, k.Err(), outage)
		})
	}
}

// The former primary still has the key, while the rival has the lock on the new one.
func TestFormerPrimaryHidesNoLoss(t *testing.T) {
	for name, c := range map[string]struct {
		opts []Option
		end  func(*Lock) error
	}{
		"Release":                {end: (*Lock).Release},
		"Detach":                 {end: (*Lock).Detach},
		"after the maximum hold": {[]Option{WithMaxHold(time.Second)}, (*Lock).Release},
	} {
		t.Run(name, func(t *testing.T) {
			laggingBubble(t, func(t *testing.T, holder *Locker, failOver func()) {
				k := hold(t, holder, "k", c.opts...)
				failOver()
				require.ErrorIs(t, c.end(k), ErrLost)
			})
		})
	}
}

// The rival has come and gone, so the retry of a release finds no key, as if its first try had deleted that.
func TestRetriedReleaseHidesNoLoss(t *testing.T) {
	endpointBubble(t, func(t *testing.T, e *endpoint) {
		holder, rival, replica := e.process(), e.process(), e.lag()
		var refusing, dropping atomic.Bool
		err := holder.Do(t.Context(), "k", func(ctx context.Context) error {
			replica.Intercept(func(name string, args []string, run func() any) any {
				isHolders := strings.HasPrefix(name, "EVAL") && strings.Contains(strings.Join(args, " "), LockFrom(ctx).Owner())
				switch {
				case isHolders && refusing.Load():
					return errors.New("LOADING Redis is loading the dataset in memory")
				case isHolders && dropping.Swap(false):
					holder.cutOff()()
				}
				return run()
			})
			refusing.Store(true)
			e.crashTo(replica)
			releaseHeld(t, hold(t, rival.Locker, "k"))
			time.Sleep(time.Second)
			dropping.Store(true)
			refusing.Store(false)
			return nil
		})
		require.ErrorIs(t, err, ErrLost)
		require.False(t, dropping.Load(), "the first try has lost its connection")
	})
}

// Rule 2. The former primary stays up, and shows no sign of the change.
func TestHolderNoticesThatTheAddressHasMoved(t *testing.T) {
	for name, client := range map[string]func(*redis.Client) redis.UniversalClient{
		"go-redis":  adapters["go-redis"],
		"connector": adapters["connector"],
		"wrapped":   func(c *redis.Client) redis.UniversalClient { return struct{ redis.UniversalClient }{c} },
	} {
		t.Run(name, func(t *testing.T) {
			endpointBubbleWith(t, "go-redis", func(t *testing.T, e *endpoint) {
				e.adapt = client
				holder, replica := e.process(), e.lag()
				k := hold(t, holder.Locker, "k")
				e.moveTo(replica)
				time.Sleep(5 * defaultGrace)
				require.True(t, k.Err() != nil || replica.Data()["k"] == k.Owner(), "the holder has neither followed nor been told")
			})
		})
	}
}

// Rule 2. The release finds no lock on the new primary, or a rival's value that is about to be given back.
func TestMinHoldOutlastsItsPrimary(t *testing.T) {
	for _, inTheWay := range []time.Duration{0, time.Second} {
		t.Run(inTheWay.String(), func(t *testing.T) {
			endpointBubble(t, func(t *testing.T, e *endpoint) {
				holder, replica := e.process(), e.lag()
				k := hold(t, holder.Locker, "k", WithMinHold(time.Minute))
				if inTheWay > 0 {
					require.NoError(t, k.Release())
					replica.Do("set", "k", "rival/1", "px", fmt.Sprint(inTheWay.Milliseconds()+checkEvery.Milliseconds()))
				}
				e.crashTo(replica)
				if inTheWay == 0 {
					require.NoError(t, k.Release())
				}
				time.Sleep(afterGrace)
				require.Equal(t, k.Owner()+".kept", replica.Data()["k"])
			})
		})
	}
}

// The new primary has never had the holders. What they keep must count there, and must not take the slot of a live holder.
func TestMinHoldOfAGroupOutlastsItsPrimary(t *testing.T) {
	eachPrimaryChange(t, func(t *testing.T, e *endpoint, loseWrites func() func()) {
		const minHold = 40 * time.Second
		a, b := e.process(), e.process()
		change := loseWrites()
		live := hold(t, b.Locker, "permits", WithLimit(4))
		require.NoError(t, hold(t, a.Locker, "permits", WithLimit(4), WithPlaces(2), WithMinHold(minHold)).Release())
		require.NoError(t, hold(t, a.Locker, "permits", WithLimit(4)).Release())
		require.NoError(t, hold(t, a.Locker, "read", Shared(), WithMinHold(minHold)).Release())
		end := time.Now().Add(minHold)
		change()
		time.Sleep(time.Until(end) - time.Second)

		last := tryAcquire(t.Context(), b.Locker, "permits", WithLimit(4)).lock(t)
		require.Equal(t, []int{1}, last.Slots())
		tryAcquire(t.Context(), b.Locker, "permits", WithLimit(4)).fails(t, ErrNotAcquired)
		tryAcquire(t.Context(), b.Locker, "read").fails(t, ErrNotAcquired)

		time.Sleep(time.Second + slack)
		require.Equal(t, []int{2, 3}, tryAcquire(t.Context(), b.Locker, "permits", WithLimit(4), WithPlaces(2)).lock(t).Slots())
		releaseHeld(t, live, last, tryAcquire(t.Context(), b.Locker, "read").lock(t))
	})
}

// The writer has ended, so nobody repeats its token on the new primary.
func TestReadersStayAboveALostWriter(t *testing.T) {
	eachPrimaryChange(t, func(t *testing.T, e *endpoint, loseWrites func() func()) {
		tokenOfProcess := func(opts ...Option) fencing.Token {
			p := e.process()
			k := hold(t, p.Locker, "k", append(opts, WithFencing())...)
			require.NoError(t, errors.Join(k.Release(), p.Close()))
			time.Sleep(time.Second)
			return k.Token()
		}
		tokenOfProcess(Shared())
		change := loseWrites()
		written := tokenOfProcess()
		change()
		require.Greater(t, tokenOfProcess(Shared()), written)
	})
}

// Rule 3.
func TestNewcomerCostsNoHolderItsLock(t *testing.T) {
	for name, newcomer := range map[string]func(t *testing.T, e *endpoint, restart func()){
		"it only reads": func(t *testing.T, e *endpoint, restart func()) {
			restart()
			l := e.newcomer()
			_, err := l.Leader(t.Context(), "other")
			require.ErrorContains(t, err, "nobody leads")
			require.Empty(t, e.server().Data())
		},
		"a proxy has told it of the outage": func(t *testing.T, e *endpoint, restart func()) {
			e.server().Intercept(func(string, []string, func() any) any { return errors.New("ERR no upstream host") })
			got := acquiring(t.Context(), e.newcomer().Locker, "k")
			time.Sleep(time.Second)
			restart()
			e.server().Intercept(func(_ string, _ []string, run func() any) any { return run() })
			time.Sleep(time.Second)
			require.Empty(t, got)
		},
		"it has seen the outage": func(t *testing.T, e *endpoint, restart func()) {
			rival := e.newcomer()
			heal := rival.cutOff()
			got := acquiring(t.Context(), rival.Locker, "k")
			time.Sleep(time.Second)
			restart()
			heal()
			time.Sleep(time.Second)
			require.Empty(t, got)
		},
	} {
		t.Run(name, func(t *testing.T) {
			endpointBubble(t, func(t *testing.T, e *endpoint) {
				holder := e.process()
				k := hold(t, holder.Locker, "k")
				heal := holder.cutOff()
				newcomer(t, e, e.server().Restart)
				heal()
				time.Sleep(afterGrace)
				require.Equal(t, k.Owner(), e.server().Data()["k"])
				releaseHeld(t, k)
			})
		})
	}
}

// Rule 4.
func TestHealthyServerNeverWaits(t *testing.T) {
	for name, prepare := range map[string]func(e *endpoint){
		"a new prefix": func(*endpoint) {},
		"a flush": func(e *endpoint) {
			require.NoError(e.t, e.process().Close())
			e.server().Do("flushall")
		},
		"a failover in an idle month": func(e *endpoint) {
			require.NoError(e.t, e.process().Close())
			time.Sleep(31 * 24 * time.Hour)
			e.crashTo(e.lag())
		},
	} {
		t.Run(name, func(t *testing.T) {
			endpointBubble(t, func(t *testing.T, e *endpoint) {
				e.crashTo(e.lag())
				prepare(e)
				releaseHeld(t, acquire(t.Context(), e.newcomer().Locker, "k").after(t, 0).lock(t))
			})
		})
	}
}

// Rule 4.
func TestShortWaitIsNoWorseThanNone(t *testing.T) {
	endpointBubble(t, func(t *testing.T, e *endpoint) {
		require.NoError(t, e.process().Close())
		e.crashTo(e.lag())
		releaseHeld(t, acquire(t.Context(), e.newcomer().Locker, "k", WithWait(time.Second)).lock(t))
	})
}

// Rule 4.
func TestIdleTrafficFollowsTheSettings(t *testing.T) {
	const month = 30 * 24 * time.Hour
	observed := shortOr(10*time.Minute, 2*time.Hour)
	for _, grace := range []time.Duration{0, time.Minute} {
		t.Run(grace.String(), func(t *testing.T) {
			endpointBubbleWith(t, "go-redis", func(t *testing.T, e *endpoint) {
				leadOnce(t, e.process(WithGrace(grace), WithTTL(5*time.Minute)).Locker)
				sent := 0
				for _, n := range e.commandsDuring(func() { time.Sleep(observed) }) {
					sent += n
				}
				require.LessOrEqual(t, sent*int(month/observed), 500_000)
			})
		})
	}
}

// Rule 5. Locks work in each case.
func TestProtectionIsNeverOffInSilence(t *testing.T) {
	onInfo := func(change func(info string) any) func(string, []string, func() any) any {
		return func(name string, _ []string, run func() any) any {
			reply := run()
			if info, _ := reply.(string); name == "INFO" {
				return change(info)
			}
			return reply
		}
	}
	for name, c := range map[string]struct {
		server      func(name string, args []string, run func() any) any
		cause, cure string
	}{
		"INFO is denied": {
			onInfo(func(string) any { return errors.New("NOPERM this user has no permissions to run the 'info' command") }), "info", "+info",
		},
		"INFO is unknown": {onInfo(func(string) any { return errors.New("ERR unknown command 'info'") }), "identity", "without a proxy"},
		"the ID is zero":  {onInfo(func(string) any { return "role:master\r\nmaster_replid:0000\r\nrun_id:0000\r\n" }), "identity", "without a proxy"},
		"a provider hides the ID": {
			onInfo(func(info string) any { return strings.ReplaceAll(info, "master_replid", "hidden") }), "identity", "hosted service",
		},
		"locks are evicted": {
			onInfo(func(info string) any { return info + "maxmemory:1000\r\nmaxmemory_policy:volatile-lru\r\n" }), "eviction", "noeviction",
		},
		"the record is denied": {func(_ string, args []string, run func() any) any {
			if len(args) > 2 && args[2] == "holdfast:primary" {
				return errors.New("NOPERM this user has no permissions to access one of the keys used as arguments")
			}
			return run()
		}, "record", "WithPrefix"},
	} {
		t.Run(name, func(t *testing.T) {
			endpointBubble(t, func(t *testing.T, e *endpoint) {
				e.server().SetReplicas(0)
				e.server().Intercept(c.server)
				var log bytes.Buffer
				var mu sync.Mutex
				var changes []string
				p := e.newcomer(WithLogger(slog.New(slog.NewTextHandler(&log, nil))), AddObserver(Observer{ProtectionChanged: func(c ProtectionChange) {
					mu.Lock()
					defer mu.Unlock()
					changes = append(changes, fmt.Sprint(c.Cause, " ", c.Off))
				}}))
				require.NoError(t, p.Do(t.Context(), "k", func(context.Context) error {
					time.Sleep(shortOr(time.Minute, 21*time.Minute))
					return nil
				}, WithMaxHold(Unlimited)))
				require.NoError(t, p.Close())
				synctest.Wait()
				require.Equal(t, []string{c.cause + " true", c.cause + " false"}, changes)
				require.Equal(t, 1, strings.Count(log.String(), "\n"), log.String())
				require.Contains(t, log.String(), c.cure)
			})
		})
	}
}

// The holder's open connections still lead to the former primary, and it cannot dial to find out whether there is another.
func TestReleaseOnAPrimaryThatMayBeReplacedIsNoSuccess(t *testing.T) {
	for _, isDeleted := range []bool{false, true} {
		endpointBubbleWith(t, "go-redis", func(t *testing.T, e *endpoint) {
			holder, former := e.process(), e.server()
			k, replica := hold(t, holder.Locker, "k"), e.lag()
			time.Sleep(2 * checkEvery)
			holder.mu.Lock()
			holder.cut = true
			holder.mu.Unlock()
			former.SetReplicas(0)
			e.moveTo(replica)
			time.Sleep(afterGrace)
			if isDeleted {
				former.Do("del", "k")
			}
			err := k.Release()
			require.Error(t, err)
			require.NotContains(t, err.Error(), "%!", "the message is garbled")
		})
	}
}

// hearingConnector is a client that moves only when a Sentinel announces the switch.
type hearingConnector struct{ connector }

func (hearingConnector) Describe() redisconn.Description {
	return redisconn.Description{HearsSentinels: true}
}

// The Sentinels name the promoted replica on the former primary, long before the client hears of it.
func TestSentinelsMessageOnTheFormerPrimaryEndsGrants(t *testing.T) {
	endpointBubbleWith(t, "connector", func(t *testing.T, e *endpoint) {
		const channel, hello = "__sentinel__:hello", "127.0.2.1,26379,leader,1,main,127.0.1.1,6379,1"
		e.adapt = func(c *redis.Client) redis.UniversalClient {
			return adapted{c, hearingConnector{connector{c.Options()}}}
		}
		p := e.process()
		k := hold(t, p.Locker, "busy", WithoutRenewal()) // The checks go on while a lock is held.
		time.Sleep(2 * checkEvery)
		e.server().SetReplicas(0)
		time.Sleep(2 * checkEvery)
		releaseHeld(t, tryAcquire(t.Context(), p.Locker, "k").lock(t))

		e.server().Do("PUBLISH", channel, hello)
		time.Sleep(checkEvery / 10)
		acquire(t.Context(), p.Locker, "k", WithWait(checkEvery)).fails(t, ErrUnavailable)

		_ = k.Release() // The former primary's reply proves nothing.
		_ = p.Close()
		synctest.Wait()
		require.EqualValues(t, 0, e.server().Do("PUBLISH", channel, hello), "Close ends the subscription")
	})
}

// deniedConnector is a hearingConnector whose user may not use the Sentinels' channel. It counts the attempts.
type deniedConnector struct {
	hearingConnector
	attempts *atomic.Int32
}

func (c deniedConnector) PubSub(ctx context.Context, _ string) (redisconn.PubSub, error) {
	conn, err := c.dial(ctx)
	return deniedPubSub{conn, c.attempts}, err
}

type deniedPubSub struct {
	*respConn
	attempts *atomic.Int32
}

func (c deniedPubSub) Send(ctx context.Context, command, channel string) error {
	if channel != "__sentinel__:hello" {
		return c.respConn.Send(ctx, command, channel)
	}
	c.attempts.Add(1)
	return redisconn.ServerError("NOPERM this user has no permissions to access one of the channels used as arguments")
}

// Rule 5. Without the Sentinels' messages, such a client can stay on a former primary beyond the grace period.
func TestUserMayNotHearTheSentinels(t *testing.T) {
	endpointBubbleWith(t, "connector", func(t *testing.T, e *endpoint) {
		var attempts atomic.Int32
		e.adapt = func(c *redis.Client) redis.UniversalClient {
			return adapted{c, deniedConnector{hearingConnector{connector{c.Options()}}, &attempts}}
		}
		var log bytes.Buffer
		p := e.process(WithLogger(slog.New(slog.NewTextHandler(&log, nil))))
		k := hold(t, p.Locker, "k")
		time.Sleep(time.Minute)
		releaseHeld(t, k)
		require.NoError(t, p.Close())
		synctest.Wait()
		require.Contains(t, log.String(), "allow the Redis user the channel __sentinel__:hello")
		require.EqualValues(t, 1, attempts.Load(), "each refusal is an entry in the server's ACL log")
	})
}
