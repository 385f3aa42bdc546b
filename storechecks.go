package holdfast

import (
	"fmt"
	"strings"
	"time"

	"github.com/holdfast-go/holdfast/internal/refusal"
)

// checkCall checks the settings of one call.
func (l *Locker) checkCall(cfg *config) error {
	if len(cfg.forStore) > len(l.config.forStore) {
		return invalid("an option that is for the constructor only")
	}
	return l.checkStore(cfg, cfg.ttl)
}

// checkStore refuses what the store cannot keep.
func (l *Locker) checkStore(cfg *config, ttl time.Duration) error {
	store := l.store
	if cfg.description != "" && l.redis == nil {
		return invalid("WithInspect, WithLabels: only one Redis has room for what they tell")
	}
	if l.redis == nil && (cfg.breakDeadlocks || cfg.deadlockAfter != 0 && cfg.deadlockAfter != Unlimited) {
		return invalid("WithDeadlockAfter, WithDeadlockBreak: only one Redis can tell who waits for what")
	}
	if _, ok := store.(kindKeeper); !ok && !cfg.kind.Exclusive() { // its CheckCall may be older than these options
		return CallSettings{Kind: cfg.kind}.Allow("this store")
	}
	var err error
	if c, ok := store.(checker); ok {
		err = c.CheckCall(cfg.callSettings(ttl))
	} else if _, keeps := store.(awaiter); keeps {
		err = cfg.callSettings(ttl).Allow("this store", "WithFencing", "WithMinHold")
	} else {
		err = cfg.callSettings(ttl).Allow("this store", "WithFencing", "WithMinHold", "WithMaxWaiters")
	}
	if err != nil {
		return err
	}
	return l.checkGuarantees(cfg)
}

// drain ends what the store does in the background.
func (l *Locker) drain(limit time.Duration) {
	if d, ok := l.store.(drainer); ok {
		_ = refusal.Contain(func() error { d.Drain(limit); return nil })
	}
}

// settlesAcquires reports whether the store itself gives back what attempts without
// success may have taken.
func (l *Locker) settlesAcquires() bool {
	_, ok := l.store.(acquireSettler)
	return ok
}

// Guarantees tells what the foundation promises with the options of this Locker. It asks no
// server: whether the replicas or the majority are there is not its concern.
func (l *Locker) Guarantees() Guarantees { return l.guarantees(l.config) }

// Store returns the foundation that the Locker stands on: for tests of foundations, see package
// holdfasttest, and to ask one what only it can tell. Take no locks by it.
func (l *Locker) Store() Store { return l.store }

// promised asks the store.
func (l *Locker) promised(c CallSettings) (g Guarantees) {
	s, ok := l.store.(guarantor)
	if ok && refusal.Contain(func() error { g = s.Guarantees(c); return nil }) != nil {
		return Guarantees{}
	}
	return g
}

func (l *Locker) guarantees(cfg *config) Guarantees {
	g := l.promised(cfg.callSettings(cfg.ttl))
	switch {
	case cfg.source != nil:
		g.Tokens = TokensCounter
	case !cfg.fencing:
		g.Tokens = TokensNone
	}
	return g
}

// checkGuarantees refuses a foundation that promises less than was asked for.
func (l *Locker) checkGuarantees(cfg *config) error {
	if cfg.least == (Guarantees{}) {
		return nil
	}
	var missing []string
	got := l.guarantees(cfg)
	if least := cfg.least.Tokens; got.Tokens < least {
		missing = append(missing, fmt.Sprintf("Tokens: %v, where %v is required: %s", got.Tokens, least, tokensFrom[least]))
	}
	if least := cfg.least.Failover; got.Failover < least {
		missing = append(missing, fmt.Sprintf("Failover: %v, where %v is required: %s", got.Failover, least, failoverFrom[least]))
	}
	if cfg.least.Fair && !got.Fair {
		missing = append(missing, "Fair: no: one Redis, etcd or ZooKeeper have it")
	}
	if missing == nil {
		return nil
	}
	return invalid("RequireGuarantees: %s", strings.Join(missing, "; "))
}

// Where each promise can be had, for the error.
var (
	tokensFrom = [...]string{
		TokensCounter:      "give WithFencing",
		TokensClockFloor:   "give WithFencing, without a fencing.Source of your own",
		TokensQuorum:       "give WithFencing on a majority (package redlock), etcd or ZooKeeper",
		TokensLinearizable: "give WithFencing on etcd or ZooKeeper",
	}
	failoverFrom = [...]string{
		KeptIfAcknowledged: "give WithReplicas on one Redis, or take a majority (package redlock), etcd or ZooKeeper",
		KeptInFailover:     "take a majority (package redlock), etcd or ZooKeeper",
	}
)
