package holdfast

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/holdfast-go/holdfast/fencing"
	"github.com/holdfast-go/holdfast/internal/bound"
	"github.com/holdfast-go/holdfast/internal/contract"
	"github.com/holdfast-go/holdfast/internal/redis/clients"
	"github.com/holdfast-go/holdfast/internal/redis/queue"
	"github.com/holdfast-go/holdfast/internal/redis/redisstore"
	"github.com/holdfast-go/holdfast/internal/refusal"
)

// Store is a foundation that a Locker stands on. Waiting, renewal, validity,
// limits and errors are the Locker's; a Store talks to the server. Its methods
// are called from many goroutines at once.
//
// A method should return when ctx ends, but the Locker does not rely on it: it
// goes on without the answer, and settles what the call may have done. ctx ends, and loses
// its values, when the Locker stops waiting for the method.
//
// An error whose chain has a method Final() bool that returns true ends an
// acquisition at once, because waiting cannot heal it. All other errors are
// tried again within the wait or the validity; an acquisition that waits after a pause
// of RetryAfter() time.Duration, if the chain has that method and it is above 0 and at
// most 250 ms, up to eight times in a row while nobody wakes it. A method MayHaveRun()
// bool says of an error of Extend or Release whether what was asked may have been done,
// or may yet be; without it that follows from what errors of go-redis say.
//
// A Store may have these methods, too; Drain and those with a context may wait for the server,
// but for Shards and ServerOf:
//
//   - Configure(StoreSettings) error: NewWithStore calls it, once, before all else.
//   - CheckCall(CallSettings) error: refuses settings that it cannot keep, with an error that
//     wraps ErrInvalid: those of the Locker, of each call with options, and of an Extend. See
//     CallSettings.Allow. Without it WithReplicas and fencing.ClockFloor are refused, and for a store
//     with Await also WithMaxWaiters.
//   - Guarantees(CallSettings) Guarantees: what it promises with these settings. Without it the
//     store promises nothing.
//   - Await(ctx context.Context, r Request) error: its presence says that the store itself keeps
//     the waiters in order. See below.
//   - Watch(key string, wake func()) (stop func()): wake, called at any time from any
//     goroutine, says that key may have become free; not before Watch has returned.
//     A key may be watched anew before the last watch of it is stopped.
//   - Drain(limit time.Duration): Close calls it last, and so does a constructor that fails
//     after Configure. It ends what goes on in the background, and comes back within limit.
//   - SettlesAcquires(): its presence says that the store itself gives back what an
//     Acquire without success may have taken, also one whose ctx has ended.
//   - Shards(ctx context.Context, leases []Lease) [][]int: the indexes of the leases by
//     server, each of which then gets renewals of its own.
//   - ServerOf(ctx context.Context, key string) any: a comparable value that stands for the server of
//     key, each of which then gets releases in the background of its own.
//   - HeedsContext(): its presence says that its methods always return when ctx ends. They
//     are then called on the caller's goroutine, which is faster.
//   - RenewAndMeasure(ctx context.Context, leases []Lease) ([]error, []int): it is called in place of Renew,
//     and also returns the indexes of the leases that have more left than their TTL, as after the
//     server's clock was set back. The Locker shortens those by Extend.
//   - KeepsKinds(): its presence says that the store looks at Lease.Kind. Without it WithLimit and Shared
//     are refused, whatever CheckCall says. With Fencing, readers between two writers get the same token.
//   - Share(ctx context.Context, r Request) (Grant, error): turns the owner's exclusive lock into a shared
//     one with the same lease, and returns the readers' token, or the errors of Extend. It is idempotent.
//     From the first call on the lease has Shared set, whether or not the call has arrived.
//   - Leader(ctx context.Context, key string) (Leader, error): Owner, Term (the token) and Announcement
//     of the key's holder, or the zero Leader if it has none.
//   - LastTick(ctx context.Context, key string) (last, now time.Time, err error) and
//     RecordTick(ctx context.Context, key string, tick time.Time, keep time.Duration) error: the latest
//     tick that was recorded for key and is still kept, or the zero time; and the server's time. See ForTick.
//
// Await takes a place in the queue of r.Key for r.Owner, or keeps the one that it has, and
// waits there. It never takes the lock. It returns nil when an Acquire of the same owner is to
// be tried, because it is its turn, or may be; a *HeldError with Full, and no place, if
// r.MaxWaiters others wait already; and another error when ctx ends or the server cannot be
// asked. A place stays when Await returns, until an Acquire of its owner succeeds, or a Release
// for it. That is sent when the wait is given up, and gives back the lock too, if it has been taken
// meanwhile; its answer is nil or a *LostError. The place of a process that has died ends by
// itself, within about r.TTL.
//
// The Locker calls Await after an Acquire that was refused, and again after each further one. It
// ends ctx about once in the lease of the holder, to ask by an Acquire who has the lock by then,
// and comes back. So an Acquire of a waiter whose turn has not come is to be refused
// with a *HeldError that names the holder, and to keep the place.
//
// Package holdfasttest has TestStore, which tests all this.
type Store interface {
	// Acquire makes one attempt to take r.Key for r.Owner. It must be idempotent
	// for an owner, and must not delete or shorten what an earlier attempt of the
	// same owner may have taken. It returns a *HeldError, with the name of the holder, when somebody else has the
	// lock, and another error when it could not learn the outcome; the Locker then
	// gives back what may have been taken.
	Acquire(ctx context.Context, r Request) (Grant, error)

	// Renew raises what is left of each lease to its TTL, and returns one result
	// for each: nil, a *LostError with LostGone or LostTaken when the lock is not the owner's, or another
	// error when it could not learn the outcome.
	Renew(ctx context.Context, leases []Lease) []error

	// Extend sets what is left of a lease to its TTL, whether longer or shorter.
	// Results are those of Renew.
	Extend(ctx context.Context, l Lease) error

	// Release deletes the lock if it is the owner's. With l.Keep it leaves it to end by
	// itself after that time, in such a way that it is no longer the owner's for Renew
	// and for a Release without Keep, while one with Keep may be repeated. Results are
	// those of Renew.
	Release(ctx context.Context, l Lease) error
}

// Lease names one acquisition of a lock. Its fields:
//
//	Key   string        // as the server sees it
//	Owner string        // never used for another acquisition: the holder's name, "/" and a unique part
//	TTL   time.Duration
//	Keep  time.Duration // for Release alone: the lock stays for this long; 0: not at all
//	Kind
type Lease = contract.Lease

// Kind is the kind of a lock. The zero Kind, for which its method Exclusive is true, is all that a store
// sees unless it has the method KeepsKinds. Its fields:
//
//	Shared bool
//	Limit  int // of WithLimit; 0: none
//	Places int // with a Limit: how many of them, at least 1
type Kind = contract.Kind

// Leader is who leads a key, see Locker.Lead.
type Leader struct {
	Holder       string        // its name, see WithHolder
	Owner        string        // the value of its lock
	Announcement string        // of WithAnnounce
	Term         fencing.Token // grows with each leader
	Self         bool          // it is the Locker that has asked
}

// Request is one attempt to take a lock. Every store needs these fields:
//
//	Lease
//	Attempt   int  // counts the attempts of an acquisition, from 1
//	Contended bool // the lock was held a moment ago; a hint
//	Fencing   bool // draw a token with the grant
//
// These are zero unless the store's CheckCall allows their options:
//
//	MaxWaiters   int           // for Await: as many others may have a place; 0: any number
//	ClockFloor   bool          // see fencing.ClockFloor
//	Replicas     int           // acknowledgements to wait for
//	ReplicaLimit time.Duration // how long to wait for them
//
// Announcement is a string that a store with the method Leader keeps with the lock.
type Request = contract.Request

// Grant is the answer to a Request that took the lock. Every store sets these fields:
//
//	Token fencing.Token // 0 without fencing; with it above 0, or the lock is given back
//	Left  time.Duration // if an earlier attempt of this owner had taken the lock: what is left of its lease
//
// Most stores leave these alone:
//
//	Slots    *[]int // with a Limit: the places, each below it and nobody else's
//	Repeated bool   // a copy of the request may still run at the server
//	Owner    string // the lock's value, if that is not Request.Owner. Then each attempt must have a
//	                // value of its own, and the store must have SettlesAcquires
type Grant = contract.Grant

// StoreSettings are the settings of a Locker that a Store may want to know.
type StoreSettings struct {
	TTL     time.Duration
	Fencing bool
	Logger  *slog.Logger
	Options []any // the values given by StoreOption, in order

	// Drift returns what clocks may disagree over a lease.
	Drift func(ttl time.Duration) time.Duration

	// Doubt tells the Locker that the lock of an owner may have ended, such as with a session: it
	// then asks by a Renew at once, and not when the next one is due. It may be called at any
	// time from any goroutine, for any owner, and does not wait.
	Doubt func(owner string)
}

// CallSettings are the settings of one call that a Store may have to refuse.
type CallSettings struct {
	TTL        time.Duration
	MinHold    time.Duration // of WithMinHold; 0: none
	Replicas   int           // of WithReplicas; 0: none
	Fencing    bool          // tokens come with the grant, not from a fencing.Source
	ClockFloor bool          // with a floor
	MaxWaiters int           // of WithMaxWaiters; 0: any number
	Kind
}

// Allow returns an error that wraps ErrInvalid if c has a setting that only some foundations
// keep, and that is not in options: those which this one keeps, by name. The names are
// "WithFencing", "fencing.ClockFloor", "WithMinHold", "WithMaxWaiters", "WithReplicas",
// "WithLimit", "WithPlaces" and "Shared".
// store says in the error who refuses. It is for CheckCall, so that no option is ignored in
// silence, nor one that a later version adds. (WithInspect, WithLabels, WithDeadlockAfter and
// WithDeadlockBreak only one Redis has: the Locker refuses them for all others.)
//
//	func (s *store) CheckCall(c holdfast.CallSettings) error {
//		return c.Allow("etcd", "WithFencing", "WithMaxWaiters")
//	}
func (c CallSettings) Allow(store string, options ...string) error {
	for _, o := range []struct {
		name string
		set  bool
	}{
		{"WithReplicas", c.Replicas > 0},
		{"fencing.ClockFloor", c.ClockFloor},
		{"WithFencing", c.Fencing},
		{"WithLimit", c.Limit > 0},
		{"WithPlaces", c.Places > 1},
		{"Shared", c.Shared},
		{"WithMinHold", c.MinHold > 0},
		{"WithMaxWaiters", c.MaxWaiters > 0},
	} {
		if o.set && !slices.Contains(options, o.name) {
			return invalid("%s: %s does not have that", o.name, store)
		}
	}
	return nil
}

// callSettings are those of a call with a lease of length ttl.
func (c *config) callSettings(ttl time.Duration) CallSettings {
	return CallSettings{
		TTL: ttl, MinHold: c.minHold, Replicas: c.replicas, Fencing: c.fencing, ClockFloor: c.counterExpires,
		MaxWaiters: c.maxWaiters, Kind: c.kind,
	}
}

// The methods that a Store may have besides those of Store; its comment describes them.
type (
	configurer interface{ Configure(StoreSettings) error }
	checker    interface{ CheckCall(CallSettings) error }
	guarantor  interface{ Guarantees(CallSettings) Guarantees }
	watcher    interface {
		Watch(key string, wake func()) (stop func())
	}
	drainer        interface{ Drain(limit time.Duration) }
	acquireSettler interface{ SettlesAcquires() }
	inlineCallable interface{ HeedsContext() }
	awaiter        interface {
		Await(ctx context.Context, r Request) error
	}
	sharder interface {
		Shards(ctx context.Context, leases []Lease) [][]int
	}
	locator interface {
		ServerOf(ctx context.Context, key string) any
	}
	sharer interface {
		Share(ctx context.Context, r Request) (Grant, error)
	}
	leaderTeller interface {
		Leader(ctx context.Context, key string) (Leader, error)
	}
	tickKeeper interface {
		LastTick(ctx context.Context, key string) (last, now time.Time, err error)
		RecordTick(ctx context.Context, key string, tick time.Time, keep time.Duration) error
	}
	kindKeeper interface{ KeepsKinds() }
	measurer   interface {
		RenewAndMeasure(ctx context.Context, leases []Lease) (results []error, overlong []int)
	}
)

// Guarantees are what a foundation promises for locks, with the options that they are taken
// with: Locker.Guarantees tells them, and RequireGuarantees asks for them. Each field is
// ordered, a greater value promises more, and the zero value promises nothing. What no
// foundation can promise is that a paused holder writes nothing late: see package fencing.
type Guarantees struct {
	Tokens   TokenOrder // how far fencing tokens can be relied on to grow
	Failover Failover   // whether a lock outlives the server that has granted it

	// Fair says that waiters are served in the order in which they came, over all
	// processes. TryAcquire does not wait, and may be luckier when a holder has died. Without it
	// there is an order within one Locker only; so there is for a key that has no room for a queue,
	// see Locker.Acquire.
	Fair bool
}

// TokenOrder says under which conditions each fencing token is greater than all before.
type TokenOrder uint8

// The values of TokenOrder, the weakest first.
const (
	// TokensNone: there are none. Give WithFencing.
	TokensNone TokenOrder = iota

	// TokensCounter: as long as the counter is not lost, by a failover, an eviction, a flush, or a
	// redis.Ring that leaves a shard.
	// Tokens of a fencing.Source count as these: what stands behind one is not known.
	TokensCounter

	// TokensClockFloor: also when the counter was lost, if the clock of the new server is not
	// behind that of the old one by more than the time in between. Those of one Redis are so.
	TokensClockFloor

	// TokensQuorum: whatever clocks do, as long as no majority of the servers loses its data at
	// the same time.
	TokensQuorum

	// TokensLinearizable: always. They come from a log that a majority has agreed on and stored.
	TokensLinearizable
)

func (o TokenOrder) String() string {
	return textOf([]string{"none", "counter", "clock floor", "quorum", "linearizable"}, int(o))
}

// Failover says what becomes of a lock when the server that has granted it dies for good, and
// others take over.
type Failover uint8

// The values of Failover, the weakest first.
const (
	// LostInFailover: it may be gone, and granted to somebody else, while its holder does not
	// know yet. The holder hears of it at its next renewal; on a redis.Ring perhaps never, see New.
	LostInFailover Failover = iota

	// KeptIfAcknowledged: it is kept if one of the replicas that had acknowledged it takes
	// over, and lost if another one does. So with fewer acknowledgements than replicas it may
	// be lost. See WithReplicas.
	KeptIfAcknowledged

	// KeptInFailover: it is kept as long as a majority of the servers keeps its data.
	KeptInFailover
)

func (f Failover) String() string {
	return textOf([]string{"lost", "kept if acknowledged", "kept"}, int(f))
}

func textOf(texts []string, i int) string {
	if i < len(texts) {
		return texts[i]
	}
	return fmt.Sprintf("unknown (%d)", i)
}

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

// attemptLimit bounds one call to the store.
const attemptLimit = 5 * time.Second

// operation is what a call asks of the store.
type operation uint8

const (
	opAcquire operation = iota
	opRelease
	opExtend
	opRenew // of one lease, for a caller who waits for it
	opDetach
	opShare
	opOther // see call.other
)

// call is one request to the store, and its bounds.
type call struct {
	op      operation
	request Request
	lock    *Lock                       // nil: nobody's any more
	other   func(context.Context) error // what it writes may be read only if the call has succeeded

	caller context.Context // gives its values
	stop   <-chan struct{} // the caller gives up; may be nil
	limit  time.Duration
	closes bool // Close ends it

	// What only one Redis uses.
	hints redisstore.Hints
	place *queue.Place // an acquisition is the call of this waiter
	from  *string      // of Attach: the owner to take over from; afterwards, the owner in the lock's claim
	brief bool         // the lock that is released was held so briefly that a waiter is unlikely
}

// run makes a call and returns within its bounds, whatever the store does.
func (l *Locker) run(c *call) (g Grant, err error) {
	owner := context.Background()
	if c.closes {
		owner = l.open
	}
	ctx := bound.New(c.caller, owner, c.stop, c.limit)
	defer ctx.End()
	if l.callsInline {
		g, err = l.ask(ctx, c)
	} else {
		g, err = l.askInGoroutine(ctx, *c)
	}
	switch {
	case err == nil || ctx.Err() == nil || !contract.IsContextEnd(err):
		return g, err
	case errors.Is(ctx.Err(), context.DeadlineExceeded):
		return g, &contract.NoAnswerError{Limit: c.limit}
	}
	return g, errInterrupted
}

// ask calls the store.
func (l *Locker) ask(ctx context.Context, c *call) (g Grant, err error) {
	err = refusal.Contain(func() (err error) {
		switch r := c.request; {
		case c.op == opOther:
			err = c.other(ctx)
		case c.op == opShare:
			g, err = l.store.(sharer).Share(ctx, r)
		case c.op == opRelease && c.brief:
			err = l.redis.ReleaseBrief(ctx, r.Lease)
		case c.op == opRelease:
			err = l.store.Release(ctx, r.Lease)
		case c.op == opExtend:
			err = l.store.Extend(ctx, r.Lease)
		case c.op == opRenew:
			results, _ := l.askRenew(ctx, []Lease{r.Lease})
			err = results[0]
		case c.op == opDetach:
			err = l.redis.Detach(ctx, r.Lease, c.lock.Claim().Owner)
		case c.from != nil:
			g, *c.from, err = l.redis.Attach(ctx, r, *c.from)
		case c.place != nil:
			g, err = c.place.Call(ctx)
		case l.redis != nil:
			g, err = l.redis.AcquireWith(ctx, r, c.hints)
		default:
			g, err = l.store.Acquire(ctx, r)
		}
		return err
	})
	return g, err
}

// askRenew renews leases. It returns one result for each, and the indexes of those that have more left
// than their TTL.
func (l *Locker) askRenew(ctx context.Context, leases []Lease) (results []error, overlong []int) {
	err := refusal.Contain(func() error {
		if s, ok := l.store.(measurer); ok {
			results, overlong = s.RenewAndMeasure(ctx, leases)
		} else {
			results = l.store.Renew(ctx, leases)
		}
		if len(results) != len(leases) {
			return errors.New("store: wrong number of results")
		}
		return nil
	})
	if err != nil {
		return slices.Repeat([]error{err}, len(leases)), nil
	}
	return results, overlong
}

// askInGoroutine calls a store that may ignore its context. The answer is taken exactly once: by the
// caller, or by settleLate.
func (l *Locker) askInGoroutine(ctx context.Context, c call) (Grant, error) {
	var (
		g        Grant
		err      error
		taken    atomic.Bool
		answered = make(chan struct{})
	)
	l.group.Start(func() { // ends with the store's answer
		if g, err = l.ask(ctx, &c); taken.Swap(true) {
			l.settleLate(&c, g, err)
		}
		close(answered)
	})
	select {
	case <-answered:
	case <-ctx.Done():
		if !taken.Swap(true) {
			return Grant{}, ctx.Err()
		}
	}
	return g, err
}

// settleLate deals with an answer that its caller has given up on. A grant or a longer lease that nobody
// wants is given back. If the acquisition is still under way or has been granted since, that happens
// when it ends.
func (l *Locker) settleLate(c *call, g Grant, err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	switch k := c.lock; {
	case c.op == opExtend || c.op == opRenew:
		if err == nil && k.stage == gone && !k.release.done {
			l.settleLost(k)
		}
	case c.op != opAcquire, errors.Is(err, ErrNotAcquired), err != nil && l.settlesAcquires():
	case err == nil && g.Owner != "":
		l.settleOwner(c.request.Lease, g.Owner)
	case k.stage == gone:
		l.settleUnknown(k, false)
	default:
		k.attemptMayRun = true
	}
}

// A store may have several servers. Calls for many locks are split by server.

// byServer splits things by the servers of their keys, so that one that hangs delays no other's.
func byServer[T any](l *Locker, all []T, key func(T) string) (parts [][]T) {
	s, ok := l.store.(sharder)
	if !ok || l.oneServer() {
		return [][]T{all}
	}
	leases := make([]Lease, len(all))
	for i := range all {
		leases[i].Key = key(all[i])
	}
	ctx, cancel := context.WithTimeout(context.Background(), minTTL) // it should not ask anybody
	defer cancel()
	err := refusal.Contain(func() error {
		for _, shard := range s.Shards(ctx, leases) {
			part := make([]T, len(shard))
			for i, at := range shard {
				part[i] = all[at]
			}
			parts = append(parts, part)
		}
		return nil
	})
	if err != nil || len(parts) == 0 { // a client that panics here does so in the call, too
		return [][]T{all}
	}
	return parts
}

// oneServer reports whether all keys are known to live on one server, where commands share writes.
func (l *Locker) oneServer() bool { return l.redis != nil && !l.redis.Client.Sharded() }

// maxReleases is how many releases in the background may be under way at a time, while they are answered.
func (l *Locker) maxReleases() int {
	if l.redis != nil && !l.redis.Client.Pooled() { // they share writes
		return 512
	}
	return 16
}

// redisStore is one Redis as a Store: package redisstore, and what it can keep and promise.
type redisStore struct{ *redisstore.Store }

// CheckCall refuses WithReplicas for a client whose servers are not known.
func (s redisStore) CheckCall(c CallSettings) error {
	if c.Replicas > 0 && s.Client.Pooled() {
		return invalid("WithReplicas does not know how to use a client of type %T", s.Client.UniversalClient)
	}
	return nil
}

func (redisStore) KeepsKinds() {}

// Guarantees tells what one Redis promises, whether or not it has replicas: that is a matter of
// the day. Replicas do not help where a Ring takes a lock on another shard.
func (s redisStore) Guarantees(c CallSettings) Guarantees {
	g := Guarantees{Tokens: TokensClockFloor, Fair: true}
	if c.Replicas > 0 && s.Client.Kind != clients.Ring {
		g.Failover = KeptIfAcknowledged
	}
	return g
}

// needRedis refuses a call that only one Redis has, and one without a context.
func (l *Locker) needRedis(ctx context.Context, what string) error {
	switch {
	case l == nil || l.config == nil:
		return invalid("nil or zero Locker")
	case l.redis == nil:
		return invalid("%s: this store cannot do that, only one Redis can", what)
	case ctx == nil:
		return invalid("nil context")
	}
	return nil
}
