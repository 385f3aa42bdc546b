package holdfast

import (
	"context"
	"sync"
	"time"

	"github.com/holdfast-go/holdfast/internal/contract"
	"github.com/holdfast-go/holdfast/internal/deadlock"
	"github.com/holdfast-go/holdfast/internal/redis/diagnosis"
	"github.com/holdfast-go/holdfast/internal/redis/redisstore"
	"github.com/holdfast-go/holdfast/store"
)

// This file asks the store what it can do. The rest of the engine only reads the answers.

// capabilities are the optional interfaces of a Locker's store, and what follows from them. An interface is nil if the store
// lacks it. They are not changed after the constructor has returned.
type capabilities struct {
	// These belong to the life cycle of the store.
	checker   store.CallChecker
	guarantor store.Guarantor
	drainer   store.Drainer

	// These are for waiters.
	awaiter   store.Awaiter
	watcher   store.Watcher
	recorder  store.WaitRecorder
	deadlocks deadlock.Store

	// These are for the features that need the store's support.
	sharer      store.Sharer
	attacher    store.Attacher
	detacher    contract.Detacher
	tokenKeeper contract.TokenKeeper
	inspector   store.Inspector
	describer   store.Describer
	breaker     store.Breaker
	ticks       store.TickStore
	tickLister  store.TickLister
	forgetter   store.TickForgetter

	// These make calls cheaper.
	sharder  store.Sharder
	locator  store.Locator
	measurer store.RenewMeasurer

	// Only Survey and Diagnose need to know the built-in stores.
	redis    *redisstore.Store
	majority diagnosis.MajorityStore

	kindAware    bool // It has semaphores and readers.
	readsLeaders bool // It is a [store.LeaderReader].
	clockless    bool // Its records of jobs come with the caller's time, and not with a server's.
	contextAware bool // Its methods return when their context is canceled.
	selfCleaner  bool // It releases what a failed call may have taken.
	sessionBound bool // Its locks last as long as a session, whatever their TTL.
	keepsEntries bool // It has an entry for each holder and waiter, as etcd and ZooKeeper do.

	// keepsKeys reports whether the store heeds [store.Lease.Keep]. The store is asked at the first use, because
	// the settings of that question are those of no call.
	keepsKeys func() bool
}

// capabilitiesOf returns the capabilities of a store that has been configured. ttl is the default of its Locker.
func capabilitiesOf(s Store, ttl time.Duration) *capabilities {
	c := new(capabilities)
	c.checker, _ = s.(store.CallChecker)
	c.guarantor, _ = s.(store.Guarantor)
	c.drainer, _ = s.(store.Drainer)

	c.awaiter, _ = s.(store.Awaiter)
	c.watcher, _ = s.(store.Watcher)
	c.recorder, _ = s.(store.WaitRecorder)
	c.deadlocks, _ = deadlock.StoreOf(s)

	c.sharer, _ = s.(store.Sharer)
	c.attacher, _ = s.(store.Attacher)
	c.detacher, _ = s.(contract.Detacher)
	c.tokenKeeper, _ = s.(contract.TokenKeeper)
	c.inspector, _ = s.(store.Inspector)
	c.describer, _ = s.(store.Describer)
	c.breaker, _ = s.(store.Breaker)
	c.ticks, _ = s.(store.TickStore)
	c.tickLister, _ = s.(store.TickLister)
	c.forgetter, _ = s.(store.TickForgetter)

	c.sharder, _ = s.(store.Sharder)
	c.locator, _ = s.(store.Locator)
	c.measurer, _ = s.(store.RenewMeasurer)

	c.redis, _ = s.(*redisstore.Store)
	c.majority, _ = s.(diagnosis.MajorityStore)

	_, c.kindAware = s.(store.KindAware)
	_, c.readsLeaders = s.(store.LeaderReader)
	_, c.clockless = s.(store.Clockless)
	_, c.contextAware = s.(store.ContextAware)
	_, c.selfCleaner = s.(store.SelfCleaner)
	_, c.sessionBound = s.(store.SessionBound)
	c.keepsEntries = c.awaiter != nil && c.recorder != nil

	// The contract lets a store ignore Keep only if it refuses WithMinHold.
	c.keepsKeys = sync.OnceValue(func() bool { return c.checkSettings(CallSettings{TTL: ttl, MinHold: ttl}) == nil })
	return c
}

// checkSettings asks the store whether it supports settings. Without a [store.CallChecker] its other interfaces decide.
func (c *capabilities) checkSettings(settings CallSettings) error {
	if c.checker != nil {
		return c.checker.CheckCall(settings)
	}
	supported := []string{"WithFencing", "WithMinHold"}
	if c.awaiter == nil {
		supported = append(supported, "WithMaxWaiters")
	}
	if c.kindAware {
		supported = append(supported, "WithLimit", "WithPlaces", "Shared")
	}
	return settings.Allow("this store", supported...)
}

// supportedTTL returns wanted, or a longer lease if the store has none that is so short. known is a lease that it supports.
func (c *capabilities) supportedTTL(wanted, known time.Duration) time.Duration {
	for wanted < known && c.checkSettings(CallSettings{TTL: wanted}) != nil {
		wanted = min(2*wanted, known)
	}
	return wanted
}

// connectStore gives the store the Locker's settings and callbacks, and then asks what it can do.
func (l *Locker) connectStore() error {
	cfg := l.config
	if c, ok := l.store.(store.Configurer); ok {
		err := c.Configure(StoreSettings{
			TTL: cfg.ttl, Fencing: cfg.fencing, Logger: cfg.userLogger(), Options: cfg.forStore, Drift: cfg.Drift,
			Doubt:  func(owner string) { l.verifyOwner(owner, doubted) },
			Broken: func(owner string) { l.verifyOwner(owner, broken) },
		})
		if err != nil {
			return err
		}
	} else if len(cfg.forStore) > 0 {
		return invalid("%s is an option of another store; remove it", contract.OptionName(cfg.forStore[0]))
	}
	l.roles, l.can = contract.RolesOf(l.store), capabilitiesOf(l.store, cfg.ttl)
	if l.roles.OnSubscribed != nil {
		l.roles.OnSubscribed(l.subscribed)
	}
	if l.can.watcher != nil {
		l.turns.Watch = l.can.watcher.Watch
	}
	return nil
}

// checkSupport is [Locker.check] for a method that not all stores support.
func (l *Locker) checkSupport(ctx context.Context, method string, supports func(*capabilities) bool) error {
	if err := l.check(ctx); err != nil {
		return err
	}
	if !supports(l.can) {
		return unsupported(method)
	}
	return nil
}

// These are the conditions of [Locker.checkSupport] that several methods have.
func (c *capabilities) inspects() bool { return c.inspector != nil }
func (c *capabilities) breaks() bool   { return c.breaker != nil }
