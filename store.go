package holdfast

import (
	"context"
	"log/slog"
	"slices"
	"time"

	"github.com/holdfast-go/holdfast/fencing"
	"github.com/holdfast-go/holdfast/internal/contract"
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
