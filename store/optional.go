package store

import (
	"context"
	"time"
)

// Configurer is a store that needs the settings of its Locker.
type Configurer interface {
	// Configure is called once by holdfast.NewWithStore, before all other methods.
	Configure(Settings) error
}

// CallChecker is a store that decides which options it supports. For other stores the Locker refuses WithReplicas,
// WithInspect, WithLabels and fencing.ClockFloor, and for an [Awaiter] also WithMaxWaiters. It allows the rest.
type CallChecker interface {
	// CheckCall returns an error that wraps [ErrInvalid] for settings that the store does not support; see
	// [CallSettings.Allow]. It gets those of the Locker, of each call with options, and of each Extend.
	CheckCall(CallSettings) error
}

// Guarantor is a store that promises something. Other stores promise nothing.
type Guarantor interface {
	// Guarantees returns what the store promises for locks with these settings. It must not do network I/O.
	Guarantees(CallSettings) Guarantees
}

// Drainer is a store with work in the background.
type Drainer interface {
	// Drain stops that work, and returns within limit. Locker.Close calls it last, and so does a constructor
	// that fails after Configure.
	Drain(limit time.Duration)
}

// Awaiter is a store that keeps the waiters of all processes in order.
//
// The Locker calls Await after an Acquire that was refused, and again after each further one. It cancels ctx
// about once in the lease of the holder, to learn from an Acquire who has the lock by then, and calls Await
// again. So an Acquire of a waiter whose turn has not come must return a [*HeldError] that names the holder, and
// keep the waiter's place.
//
// A place stays when Await returns, until an Acquire of its owner succeeds or a Release for the owner arrives.
// The Locker sends that Release when it gives up the wait. It also releases the lock, if that has been taken
// meanwhile, and returns nil or a [*LostError]. The place of a process that has died must expire within about r.TTL.
type Awaiter interface {
	// Await takes a place in the queue of r.Key for r.Owner, or keeps the one that it has, and waits there. It
	// never takes the lock. It returns nil when it is, or may be, the owner's turn to call Acquire; a
	// [*HeldError] with Full, and takes no place, if r.MaxWaiters others wait already; and another error when
	// ctx is canceled or the server cannot be reached.
	Await(ctx context.Context, r Request) error
}

// Watcher is a store without a queue that can notify waiters, who otherwise only poll.
type Watcher interface {
	// Watch arranges for wake to be called when key may have become free: at any time and from any goroutine,
	// but not before Watch has returned. A key may be watched again before its last watch is stopped.
	Watch(key string, wake func()) (stop func())
}

// KindAware is a store that honors [Lease.Kind]. For other stores the Locker refuses WithLimit and Shared, whatever
// CheckCall returns. With [Request.Fencing], the readers between two writers get the same token.
type KindAware interface {
	// KeepsKinds only marks the store. It is never called.
	KeepsKinds()
}

// Sharer is a store that supports Lock.Share.
type Sharer interface {
	// Share turns the owner's exclusive lock into a shared one with the same lease, and returns the readers'
	// token, or the errors of Extend. It must be idempotent. From the first call on the lease has Shared set,
	// whether or not that call has reached the server.
	Share(ctx context.Context, r Request) (Grant, error)
}

// LeaderReader is a store that supports Locker.Leader and Locker.Leaders.
type LeaderReader interface {
	// Leader returns the Owner, the Term (its token) and the Announcement of the holder of key, or the zero
	// Leader if there is none.
	Leader(ctx context.Context, key string) (Leader, error)
}

// TickStore is a store that remembers which run of a scheduled job has succeeded; see holdfast.OnSchedule.
type TickStore interface {
	// LastTick returns the latest tick that was recorded for key and is still kept, or the zero time; and the
	// server's time.
	LastTick(ctx context.Context, key string) (last, now time.Time, err error)

	// RecordTick keeps tick for at least keep, unless a later one is recorded.
	RecordTick(ctx context.Context, key string, tick time.Time, keep time.Duration) error
}

// TickLister is a [TickStore] that can list its jobs, for Locker.Jobs.
type TickLister interface {
	// ListTicks returns the keys with this prefix that have a tick on record, in any order. It may return a key
	// twice, or one whose record has expired.
	ListTicks(ctx context.Context, prefix string) (keys []string, err error)
}

// TickForgetter is a [TickStore] that supports Locker.ForgetTick. With other stores, a record that lies in the
// future makes the Locker skip and log each tick until then.
type TickForgetter interface {
	// ForgetTick deletes the record of key, unless its tick is before from. The comparison and the deletion are
	// one atomic step. A key without a record is no error.
	ForgetTick(ctx context.Context, key string, from time.Time) error
}

// Clockless is a [TickStore] whose server reports no time, so that LastTick returns the caller's. EachTick then never
// deletes a record in the future, because the caller's clock may be the wrong one.
type Clockless interface {
	// UsesCallerClock only marks the store. It is never called.
	UsesCallerClock()
}

// Inspector is a store that supports Locker.Inspect and Locker.List. Its methods change nothing, and must return
// when ctx is canceled.
type Inspector interface {
	// Inspect returns who holds the lock of key, and who waits for it.
	Inspect(ctx context.Context, key string) (LockState, error)

	// List calls yield for each held lock whose key is prefix followed by a match of pattern, until yield
	// returns false. The pattern is a glob as in the Redis command SCAN. List may leave out Token, Waiters and
	// descriptions, and may yield a key twice. After an error, what it has yielded is true but incomplete.
	List(ctx context.Context, prefix, pattern string, yield func(LockState) bool) error
}

// Describer is a store that keeps [Request.Description] only when the first Acquire of a free, exclusive lock
// takes it, and only for one lease. The Locker calls Describe for the others, and after each renewal.
type Describer interface {
	// Describe writes descriptions beside locks that are held, and ignores failures.
	Describe(ctx context.Context, all []Described)
}

// Described is a lock for a [Describer].
type Described struct {
	Lease
	Description string
	Since       time.Time
}

// Breaker is a store that supports Locker.Break, Locker.BreakHolder and Locker.ReleaseHolder.
type Breaker interface {
	Inspector

	// Break releases the lock of an owner that may be in any process, and calls [Settings.Broken] of the
	// Lockers that it can reach, its own first. l has Key, Owner, and the Kind that Inspect has just returned.
	// Results are those of Release.
	Break(ctx context.Context, l Lease) error
}

// SessionBound is a [Breaker] and [Describer] that keeps the locks of a dead process until its session ends, whatever their
// TTL. Locker.ReleaseHolder then tells by other means whether a name is in use.
type SessionBound interface {
	// EndsWithSession only marks the store. It is never called.
	EndsWithSession()
}

// Attacher is a store that supports Lock.Detach and Locker.Attach, for exclusive locks.
type Attacher interface {
	// Detach leaves the lock in place for l.TTL, such that it is no longer the owner's for Renew and Release.
	// claimant is the owner that drew the lock's token, or "" if it has none. Detach must be idempotent.
	// Results are those of Renew.
	Detach(ctx context.Context, l Lease, claimant string) error

	// Attach gives r.Owner the lock that the owner from has detached, with the same token, and returns the
	// claimant. It must be idempotent, and returns a [*HeldError] if there is no such lock.
	Attach(ctx context.Context, r Request, from string) (g Grant, claimant string, err error)
}

// Sharder is a store on several servers. Each then gets renewals of its own, so that one that hangs delays no other.
type Sharder interface {
	// Shards returns the indexes of the leases, grouped by server. It must not do network I/O.
	Shards(ctx context.Context, leases []Lease) [][]int
}

// Locator is a store on several servers. Each then gets background releases of its own.
type Locator interface {
	// ServerOf returns a comparable value that stands for the server of key. It must not do network I/O.
	ServerOf(ctx context.Context, key string) any
}

// RenewMeasurer is a store whose leases can grow by themselves, as when the server's clock is set back.
type RenewMeasurer interface {
	// RenewAndMeasure is called in place of Renew. It also returns the indexes of the leases that have more
	// left than their TTL, which the Locker then shortens by Extend.
	RenewAndMeasure(ctx context.Context, leases []Lease) (results []error, overlong []int)
}

// ContextAware is a store whose methods always return when ctx is canceled. The Locker then calls them on the
// caller's goroutine, which is faster.
type ContextAware interface {
	// HeedsContext only marks the store. It is never called.
	HeedsContext()
}

// SelfCleaner is a store that itself releases what a failed or canceled Acquire may have taken.
type SelfCleaner interface {
	// SettlesAcquires only marks the store. It is never called.
	SettlesAcquires()
}
