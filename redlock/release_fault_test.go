package redlock

import (
	"context"
	"errors"
	"io"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/internal/faultproxy"
	"github.com/holdfast-go/holdfast/internal/redis/keyspace"
	"github.com/holdfast-go/holdfast/internal/redistest"
)

// What gives a lock up is sent again also after a refusal that waiting does not
// usually heal; no key is left for its whole TTL.
func TestGivingUpRefusedOnce(t *testing.T) {
	virtual(t, 3, func(t *testing.T, x *fleet) {
		l := x.warm(x.locker(lasting()...))
		for _, text := range []string{"MISCONF Errors writing to the AOF file", "NOPERM for now", "ERR restarting", "BUSY x", "NOAUTH Authentication required."} {
			refuse := faultproxy.Rule{Match: releasing("k"), Times: 1, Do: faultproxy.Refuse(text)}
			x.foreignLockOn(0, 1)
			h := x.proxies[2].Inject(refuse)
			require.ErrorIs(t, tryErr(t, l, "k"), holdfast.ErrNotAcquired)
			require.NoError(t, h.WaitTimeout(patience), text)
			x.awaitGone(2) // the failed attempt has left nothing
			x.servers[:2].do(t, "del", "k")
			k := x.hold(l, "k")
			h = x.proxies[2].Inject(refuse)
			require.NoError(t, k.Release())
			require.NoError(t, h.WaitTimeout(patience), text)
			x.clean(patience)
		}
	})
}

// Of a Release that nobody answers the error says what each server did, though its last try
// was short. No context error of ours is in it.
func TestReleaseSaysWhatEachDid(t *testing.T) {
	virtual(t, 3, func(t *testing.T, x *fleet) {
		l := x.locker(WithDurableInstances(), holdfast.WithTTL(time.Second))
		for range 3 {
			k := acquire(t, l, "k")
			x.proxies[:2].hang()
			err := k.Release()
			x.proxies[:2].heal()
			require.ErrorIs(t, err, holdfast.ErrUnavailable)
			for _, n := range as[*QuorumError](t, err).Nodes {
				require.NotErrorIs(t, n.Err, context.DeadlineExceeded)
				require.NotContains(t, n.Error(), "context")
			}
			x.clean(patience)
		}
	})
}

// A release without an answer that has run is known as the lock's own end, also when all else that was known of
// the lock is forgotten: its next holder has not taken it away.
func TestReleaseAgainAfterOthers(t *testing.T) {
	virtual(t, 3, func(t *testing.T, x *fleet) {
		l := x.warm(x.locker(lasting()...))
		k := x.hold(l, "k")
		lost := x.proxies[1:].once(releasing("k"), faultproxy.DropReplyAndClose())
		lease := holdfast.Lease{Key: "k", Owner: k.Owner(), TTL: 30 * time.Second}
		require.ErrorAs(t, l.Store().Release(t.Context(), lease), new(*QuorumError))
		lost.await(t)
		next := acquire(t, x.direct(lasting()...), "k")
		redistest.Eventually(t, patience, "it is forgotten", func() bool { return remembered(l)[holdKey{"k", k.Owner()}] == nil })
		require.Equal(t, holdfast.LostGone, as[*holdfast.LostError](t, l.Store().Release(t.Context(), lease)).Reason)
		require.NoError(t, next.Err())
		require.NoError(t, next.Release())
	})
}

// A release that a majority did not answer, or refused, is an error that says
// so; a later one, or the background, deletes the key. From the first on nothing is
// renewed, although what is left would be seen to rise.
func TestReleaseWithoutMajority(t *testing.T) {
	for name, fault := range map[string]func(x *fleet) (heal func()){
		"hanging": troubles["hanging"], "cut": troubles["cut"],
		"refusing": func(x *fleet) func() {
			return x.proxies.always(faultproxy.Script(), faultproxy.Refuse("MISCONF no disk")).lift
		},
	} {
		virtualCase(t, name, 5, func(t *testing.T, x *fleet) {
			l := x.locker(shortLived(holdfast.WithTTL(600*time.Millisecond), holdfast.WithRenewEvery(50*time.Millisecond))...)
			k := x.hold(l, "k")
			renewed(t, 1, k)
			heal := fault(x.only(0, 1, 2))
			start := time.Now()
			err := k.Release()
			require.Less(t, time.Since(start), time.Second)
			require.ErrorIs(t, err, holdfast.ErrUnavailable, name)
			require.NotErrorIs(t, err, holdfast.ErrNotHeld)
			if name == "refusing" {
				require.ErrorContains(t, err, "MISCONF")
			}
			require.ErrorIs(t, context.Cause(k.Context()), holdfast.ErrReleased)
			before := x.ttls("k")
			for range 20 {
				now := x.ttls("k")
				for i := range now {
					require.LessOrEqual(t, now[i], max(before[i], 0))
				}
				before = now
				time.Sleep(5 * time.Millisecond)
			}
			heal()
			time.Sleep(60 * time.Millisecond) // a node timeout, after which a connection that hangs is replaced
			err = k.Release()
			require.True(t, err == nil || errors.Is(err, holdfast.ErrNotHeld), err) // the lease may have ended meanwhile
			require.ErrorIs(t, k.Release(), holdfast.ErrNotHeld)
			x.clean(patience)
		})
	}
}

// Frozen servers run an abandoned acquisition when they resume, and its leases start only then.
func TestAcquireRunsAfterALongFreeze(t *testing.T) {
	virtual(t, 3, func(t *testing.T, x *fleet) {
		l := x.warm(x.locker(WithDurableInstances()))
		held := x.proxies.once(taking("k"), faultproxy.HoldRequest())
		var others rules
		for i, p := range x.proxies {
			others = append(others, p.Inject(faultproxy.Rule{Match: func([]string) bool { return held[i].Fired() > 0 }, Do: faultproxy.Hang()}))
		}
		require.ErrorIs(t, tryErr(t, l, "k"), holdfast.ErrUnavailable)
		time.Sleep(5 * time.Minute)
		held.lift()
		synctest.Wait()
		require.Empty(t, x.having("k", ""), "the acquisition has run")
		each(others, (*faultproxy.Handle).Remove)
		x.clean(5 * time.Second)
	})
}

// The first try of a release gets no reply, and the next finds the lock gone. Only a Break makes that a loss.
func TestRetriedReleaseTellsABreakFromALostReply(t *testing.T) {
	stores := map[string]func(*fleet) (holder, operator *holdfast.Locker){
		"majority": func(x *fleet) (holder, operator *holdfast.Locker) { return x.locker(), x.direct() },
		"one Redis": func(x *fleet) (holder, operator *holdfast.Locker) {
			return onOneRedis(x.t, x.clients()[0]), onOneRedis(x.t, x.servers[0].Client())
		},
	}
	for store, open := range stores {
		for name, c := range map[string]struct {
			opts               []holdfast.Option
			broken, rivalStays bool
			outage             time.Duration
		}{
			"reply lost":                   {outage: time.Second},
			"reply lost, and taken":        {outage: time.Second, rivalStays: true},
			"replies lost for long":        {outage: 6 * time.Second, rivalStays: true},
			"broken and taken":             {outage: time.Second, broken: true, rivalStays: true},
			"broken, taken and released":   {outage: time.Second, broken: true},
			"broken, and cut off for long": {outage: 6 * time.Second, broken: true},
			"a place is broken":            {outage: time.Second, broken: true, opts: []holdfast.Option{holdfast.WithLimit(1)}},
		} {
			virtualCase(t, store+", "+name, 3, func(t *testing.T, x *fleet) {
				holder, operator := open(x)
				require.NoError(t, holder.Do(t.Context(), "warm", succeed, c.opts...))
				k := acquire(t, holder, "k", c.opts...)
				time.Sleep(time.Second)
				x.proxies.dropReplies()
				if c.broken {
					require.NoError(t, operator.Break(t.Context(), "k", k.Owner()))
				}
				released := inBackground(k.Release)
				rival := acquire(t, operator, "k", holdfast.WithWait(time.Second))
				if !c.rivalStays {
					require.NoError(t, rival.Release())
				}
				time.Sleep(c.outage)
				x.proxies.cutAll()
				x.proxies.heal()
				err := <-released
				if errors.Is(err, holdfast.ErrUnavailable) {
					time.Sleep(5 * time.Second)
					err = k.Release()
				}
				if c.broken {
					require.Equal(t, holdfast.LostBroken, as[*holdfast.LostError](t, err).Reason)
				} else {
					require.NoError(t, err)
				}
			})
		}
	}
}

// A Locker breaks its own lock, and the holder releases that before it has heard of the Break.
func TestReleaseAfterABreakByTheSameLocker(t *testing.T) {
	for name, opts := range map[string][]holdfast.Option{
		"plain": nil, "fenced": {holdfast.WithFencing()}, "a place": {holdfast.WithLimit(2)}, "kept": {holdfast.WithMinHold(patience)},
	} {
		virtualCase(t, name, 3, func(t *testing.T, x *fleet) {
			l := x.warm(x.locker())
			k := acquire(t, l, "k", opts...)
			time.Sleep(time.Second)
			x.proxies.slow(5 * time.Millisecond)
			broken := inBackground(func() error { return l.Break(t.Context(), "k", k.Owner()) })
			isMarked := func() bool {
				return x.servers[0].Admin().Get(t.Context(), keyspace.BreakMark("k", k.Owner())).Err() == nil
			}
			require.Eventually(t, isMarked, time.Second, time.Millisecond)
			require.NoError(t, k.Err())
			require.Equal(t, holdfast.LostBroken, as[*holdfast.LostError](t, k.Release()).Reason)
			require.NoError(t, <-broken)
		})
	}
}

// The release has run, and only its reply is lost.
func TestBreakThatComesTooLateMakesNoLoss(t *testing.T) {
	virtual(t, 1, func(t *testing.T, x *fleet) {
		holder, operator := onOneRedis(t, x.clients()[0]), onOneRedis(t, x.servers[0].Client())
		place := holdfast.WithLimit(2)
		require.NoError(t, holder.Do(t.Context(), "warm", succeed, place))
		k := acquire(t, holder, "k", place)
		acquire(t, operator, "k", place)
		time.Sleep(time.Second)
		x.proxies.dropReplies()
		released := inBackground(k.Release)
		time.Sleep(100 * time.Millisecond)
		require.ErrorIs(t, operator.Break(t.Context(), "k", k.Owner()), holdfast.ErrNotHeld)
		x.proxies.cutAll()
		x.proxies.heal()
		require.NoError(t, <-released)
	})
}

func TestRetriedReleaseAfterClose(t *testing.T) {
	for store, open := range map[string]func(*fleet) *holdfast.Locker{
		"majority":  func(x *fleet) *holdfast.Locker { return x.locker() },
		"one Redis": func(x *fleet) *holdfast.Locker { return onOneRedis(x.t, x.clients()[0]) },
	} {
		virtualCase(t, store, 3, func(t *testing.T, x *fleet) {
			l := open(x)
			require.NoError(t, l.Do(t.Context(), "warm", succeed))
			k := acquire(t, l, "k")
			time.Sleep(time.Second)
			x.proxies.dropReplies()
			requireUnavailable(t, k.Release())
			require.Error(t, l.Close())
			x.proxies.cutAll()
			x.proxies.heal()
			x.proxies.slow(10 * time.Millisecond)
			require.NoError(t, k.Release())
		})
	}
}

// The process may exit right after its last release, so that one leaves nothing to the background. If each release waited,
// the remaining locks would expire.
func TestOnlyTheLastReleaseAfterCloseWaitsForAllServers(t *testing.T) {
	const distance = 20 * time.Millisecond
	for name, c := range map[string]struct {
		fault       func(proxies)
		keepsCopies []int
		mostWait    time.Duration
	}{
		"distant": {fault: func(p proxies) { p.always(faultproxy.Script(), faultproxy.DelayRequest(distance)) }, mostWait: 10 * distance},
		"down":    {fault: proxies.down, keepsCopies: []int{2}, mostWait: distance},
		"frozen":  {fault: proxies.hang, keepsCopies: []int{2}, mostWait: time.Second},
	} {
		virtualCase(t, name, 3, func(t *testing.T, x *fleet) {
			l := x.warm(x.locker())
			locks := []*holdfast.Lock{x.hold(l, "a"), x.hold(l, "b"), x.hold(l, "last")}
			require.ErrorContains(t, l.Close(), "its holder has not released it")
			c.fault(x.proxies[2:])

			began := time.Now()
			require.NoError(t, locks[0].Release())
			require.NoError(t, locks[1].Release())
			require.Less(t, time.Since(began), distance)
			require.NoError(t, locks[2].Release())
			require.Less(t, time.Since(began), c.mostWait)
			for _, k := range locks {
				require.Equal(t, c.keepsCopies, x.having(k.Key(), k.Owner()), k.Key())
			}
		})
	}
}

// The holder would never see a NOSCRIPT.
func TestFirstReleaseNeedsNoReply(t *testing.T) {
	for kind, opts := range map[string][]holdfast.Option{"plain": nil, "place": {holdfast.WithLimit(1)}} {
		virtualCase(t, kind, 3, func(t *testing.T, x *fleet) {
			k := acquire(t, x.locker(), "k", opts...)
			time.Sleep(100 * time.Millisecond)
			x.proxies.dropReplies()
			released := inBackground(k.Release)
			x.clean(100 * time.Millisecond)
			require.ErrorIs(t, <-released, holdfast.ErrUnavailable)
		})
	}
}

func TestRequestThatDidNotRunNeedsNoRelease(t *testing.T) {
	for _, text := range []string{
		"LOADING Redis is loading the dataset in memory",
		"NOREPLICAS Not enough good replicas to write. script: 5c, on @user_script:7.",
		"ERR max number of clients reached",
		"NOAUTH Authentication required.",
		"NOPERM User worker has no permissions to run the 'evalsha' command",
	} {
		virtualCase(t, text, 3, func(t *testing.T, x *fleet) {
			l, sick := x.warm(x.locker()), x.proxies[2:]
			sick.always(faultproxy.Any(), faultproxy.Refuse(text))
			k := acquire(t, l, "k")
			waiter := startWaiter(t, l, "k")
			time.Sleep(time.Second)
			handOver(t, k, waiter)
			time.Sleep(time.Second)

			require.Empty(t, remembered(l))
			sick.resetLog()
			time.Sleep(10 * time.Second)
			require.Zero(t, sick.maxCount(faultproxy.Script()))
		})
	}
}

func TestRequestThatMayHaveWrittenIsReleased(t *testing.T) {
	for _, text := range []string{
		"upstream failure",
		"ERR ACL failure in script: User worker has no permissions to run the 'hset' command script: 5c, on @user_script:9.",
		"WRONGTYPE Operation against a key holding the wrong kind of value script: 5c, on @user_script:9.",
	} {
		virtualCase(t, text, 3, func(t *testing.T, x *fleet) {
			l := x.warm(x.locker())
			x.proxies[2:].once(faultproxy.Script(), faultproxy.ReplyError(text))
			require.NoError(t, x.hold(l, "k").Release())
			x.clean(time.Second)
		})
	}
}

// retryOnce is a hook that resends commands after any error.
func retryOnce(_ []redis.Cmder, send func() error) error {
	if send() == nil {
		return nil
	}
	return send()
}

// A wrapped client resends a command whose reply was lost. The first copy has taken the lock, and the server then refuses.
func TestRequestThatWasResentIsReleased(t *testing.T) {
	setOrScript := faultproxy.AnyOf("SET", "EVALSHA")
	for name, c := range map[string]struct {
		opts        []holdfast.Option
		hookRetries bool
		refused     func(cmd []string) bool
	}{
		"go-redis resends SET":             {opts: []holdfast.Option{WithDurableInstances()}, refused: setOrScript},
		"the second SET finds its own key": {opts: []holdfast.Option{WithDurableInstances()}, refused: faultproxy.Script()},
		"a hook resends a script":          {hookRetries: true, refused: setOrScript},
	} {
		virtualCase(t, name, 3, func(t *testing.T, x *fleet) {
			clients := x.withLastWrapped()
			if c.hookRetries {
				clients[2].AddHook(redistest.Hook(retryOnce))
			}
			l := x.warm(lockerOn(t, clients, c.opts...))
			x.proxies[2:].once(setOrScript, faultproxy.DropReplyAndClose())
			loading := faultproxy.Refuse("LOADING Redis is loading the dataset in memory")
			x.requireReleasedAfter(t, l, x.proxies[2:].always(c.refused, loading))
		})
	}
}

// The second SET finds the key of the first, and the script that would tell whose it is never runs.
func TestResentSetIsReleasedWithoutItsScript(t *testing.T) {
	for name, fault := range map[string]faultproxy.Action{
		"SCRIPT LOAD is refused": faultproxy.Refuse("BUSY Redis is busy running a script"),
		"SCRIPT LOAD is slow":    faultproxy.DelayRequest(1500 * time.Millisecond),
	} {
		virtualCase(t, name, 3, func(t *testing.T, x *fleet) {
			l := x.warm(lockerOn(t, x.withLastWrapped(), WithDurableInstances()))
			x.servers[2:].do(t, "script", "flush")
			x.proxies[2:].once(faultproxy.Command("SET"), faultproxy.DropReplyAndClose())
			x.requireReleasedAfter(t, l, x.proxies[2:].always(faultproxy.Command("SCRIPT"), fault))
		})
	}
}

// The server loses its scripts after the first copy has run, and refuses the command that follows their load.
func TestResentScriptIsReleasedAfterALoad(t *testing.T) {
	virtualCase(t, "a hook resends a script", 3, func(t *testing.T, x *fleet) {
		clients := x.withLastWrapped()
		clients[2].AddHook(redistest.Hook(func(_ []redis.Cmder, send func() error) error {
			err := send()
			if errors.Is(err, io.EOF) {
				return send()
			}
			return err
		}))
		l, last := x.warm(lockerOn(t, clients)), x.proxies[2:]
		last.once(faultproxy.Script(), faultproxy.DropReplyAndClose())
		last.once(faultproxy.Script(), faultproxy.Refuse("NOSCRIPT No matching script. Please use EVAL."))
		x.requireReleasedAfter(t, l, last.always(faultproxy.Script(), faultproxy.Refuse("BUSY Redis is busy running a script")))
	})
}

// The retry needs a new connection and cannot log in, so the error is not the reply to the command.
func TestRequestIsReleasedIfItsRetryCannotLogIn(t *testing.T) {
	virtualCase(t, "a wrapped client", 3, func(t *testing.T, x *fleet) {
		// The servers in memory have no passwords, so their proxies reply to AUTH.
		auth, accept := faultproxy.Command("AUTH"), faultproxy.RawInstead(faultproxy.SimpleReply("OK"))
		x.proxies[:2].always(auth, accept)
		accepting := x.proxies[2:].always(auth, accept)
		clients := x.withLastWrapped(func(o *redis.Options) { o.Password, o.MaxIdleConns = "secret", 1 })
		l := x.warm(lockerOn(t, clients, WithDurableInstances()))
		synctest.Wait() // Now the only connection is idle, so the first SET gets it.

		accepting.lift()
		wrongPassword := faultproxy.Refuse("WRONGPASS invalid username-password pair or user is disabled.")
		refusing := x.proxies[2:].always(auth, wrongPassword)
		x.proxies[2:].always(auth, accept)
		x.proxies[2:].once(faultproxy.Command("SET"), faultproxy.DropReplyAndClose())
		x.requireReleasedAfter(t, l, refusing)
	})
}

// withLastWrapped returns clients that retry. The last one is wrapped, so that go-redis sends its commands.
func (x *fleet) withLastWrapped(opts ...func(*redis.Options)) []redis.UniversalClient {
	clients := x.clients(append(opts, func(o *redis.Options) { o.ContextTimeoutEnabled, o.MaxRetries = true, 3 })...)
	last := len(clients) - 1
	clients[last] = struct{ *redis.Client }{clients[last].(*redis.Client)}
	return clients
}

// requireReleasedAfter takes a lock during a fault that lets it reach every server, and releases it after that fault.
func (x *fleet) requireReleasedAfter(t *testing.T, l *holdfast.Locker, fault rules) {
	k := tryAcquire(t, l, "k")
	time.Sleep(2 * time.Second)
	fault.lift()
	require.Len(t, x.having("k", k.Owner()), len(x.servers))

	require.NoError(t, k.Release())
	x.clean(time.Second)
}

func TestResentRequestThatCannotRunNeedsNoRelease(t *testing.T) {
	virtualCase(t, "the user may not use the queue", 3, func(t *testing.T, x *fleet) {
		usesQueue := func(cmd []string) bool { return slices.Contains(cmd, "{k}:line") }
		x.proxies.always(usesQueue, faultproxy.Refuse("NOPERM No permissions to access a key"))
		l := x.warm(lockerOn(t, x.hooked(redistest.Hook(retryOnce))))
		k := acquire(t, x.locker(), "k")
		waiter := startWaiter(t, l, "k")
		time.Sleep(time.Second)
		handOver(t, k, waiter)
		time.Sleep(time.Second)
		require.Empty(t, remembered(l))
	})
	virtualCase(t, "the server has no vote yet", 3, func(t *testing.T, x *fleet) {
		x.servers[0].Restart()
		l := lockerOn(t, x.hooked(redistest.Hook(retryOnce)))
		k := tryAcquire(t, l, "k")
		time.Sleep(10 * time.Millisecond)
		require.NoError(t, k.Release())
		time.Sleep(10 * time.Millisecond)
		require.Empty(t, remembered(l))
	})
}

// The server has not answered the request for the lock, which may run at any time.
func TestRepetitionsOfAReleaseEnd(t *testing.T) {
	for ttl, want := range map[time.Duration]int{time.Hour: 1 + maxRechecks, 2 * time.Second: 3} {
		virtualCase(t, ttl, 3, func(t *testing.T, x *fleet) {
			l := x.warm(x.locker(WithDurableInstances(), WithNodeTimeout(100*time.Millisecond), holdfast.WithTTL(ttl)))
			x.proxies[2:].once(taking("k"), faultproxy.DropReplyAndClose())
			x.proxies[2:].always(taking("k"), faultproxy.Cut())
			x.proxies.resetLog()
			require.NoError(t, acquire(t, l, "k").Release())
			time.Sleep(time.Minute)
			require.LessOrEqual(t, x.proxies[2].CountMatch(releasing("k")), want)
			require.Greater(t, x.proxies[2].CountMatch(releasing("k")), 1)
		})
	}
}

// One server has refused the release for so long that the next retry is far off.
func TestCloseRetriesAReleaseWithoutWaitingForItsPause(t *testing.T) {
	virtual(t, 3, func(t *testing.T, x *fleet) {
		l := x.warm(x.locker(lasting()...))
		k := x.hold(l, "k")
		refused := x.proxies[2:].always(releasing("k"), faultproxy.Refuse("ERR try later"))
		require.NoError(t, k.Release())
		time.Sleep(10 * time.Second)

		// A whole pause lies ahead just after a retry.
		for before := refused[0].Fired(); refused[0].Fired() == before; {
			time.Sleep(time.Millisecond)
		}
		time.Sleep(time.Millisecond)
		refused.lift()
		start := time.Now()
		require.NoError(t, l.Close())
		require.Less(t, time.Since(start), maxRetry/10)
		require.Empty(t, x.having("k", k.Owner()))
	})
}
