package contract

import (
	"context"
	"time"

	"github.com/holdfast-go/holdfast/fencing"
	"github.com/holdfast-go/holdfast/internal/lease"
	"github.com/holdfast-go/holdfast/store"
	"github.com/holdfast-go/holdfast/store/clock"
)

// The interfaces in this file are optional, like those of package store, but are no promise to users. The store on
// one Redis implements all of them.

// Place is a waiter's place in a queue.
type Place interface {
	// Await returns nil when an attempt is to be made, and an error when the wait is over. last is
	// the error of the last attempt, or nil before the first.
	Await(ctx context.Context, last error) error
	// Leave ends the wait, and returns what was heard of the lock besides the attempts.
	Leave() LastSeen
}

// HandOverQueue is a store whose Release gives the lock straight to the next waiter.
type HandOverQueue interface {
	// HasQueue reports whether key can have a queue. The waiters for other keys poll.
	HasQueue(key string) bool
	// Contended reports whether others are likely to want key, so that a waiter should join without an attempt.
	Contended(key string) bool
	// AcquireBeforeJoin is Acquire for a caller that joins the queue if it is refused. The refusal need not
	// name the holder.
	AcquireBeforeJoin(ctx context.Context, r store.Request) (store.Grant, error)
	// Join begins a wait, without network I/O.
	Join(w Waiter) HandOverPlace
	// BusyQueue reports whether callers without WithoutQueue hand the lock of key over among themselves, so that
	// polling would never find it free. It returns false if it cannot tell.
	BusyQueue(ctx context.Context, key string) bool
	// Recheck makes the waiters for key ask the server, because a reply that named one of them may have been lost.
	Recheck(key string)
}

// Waiter describes a wait in a [HandOverQueue].
type Waiter struct {
	store.Request
	Terms               lease.Terms
	Holds               []string // the keys of the locks that the waiter holds meanwhile
	RenewsAfterHandOver bool     // so a short lease will do
}

// HandOverPlace is a place in a [HandOverQueue].
type HandOverPlace interface {
	Place
	// Handed returns the hand-over that the waiter has been notified of, if any. Its lease counts from sent.
	Handed() (g store.Grant, sent clock.Instant, ok bool)
	// Call takes the lock if it is the waiter's turn, and else a place. Its results are those of Acquire.
	Call(ctx context.Context) (store.Grant, error)
}

// BriefReleaser is a store with a cheaper Release for a lock that is unlikely to have a waiter.
type BriefReleaser interface {
	ReleaseBrief(ctx context.Context, l store.Lease) error
}

// BatchAcquirer is a store that can take and release several locks in one round trip.
type BatchAcquirer interface {
	// AcquireAll takes the exclusive locks of leases with the settings of r, and returns their tokens. It returns
	// none, and has taken nothing, if one is held or they cannot share a command. prefix is where it may write keys of
	// its own for a moment. repeated reports whether a copy of the command may still run.
	AcquireAll(ctx context.Context, r store.Request, leases []store.Lease, prefix string) (tokens []fencing.Token, repeated bool, err error)
	// ReleaseAll releases those of some exclusive locks that nobody waits for. It returns nil for each that it has
	// released. The others need a Release, and their errors tell whether this call may have released them all the same.
	ReleaseAll(ctx context.Context, leases []store.Lease) []error
}

// Describer is a store that keeps [store.Request.Description] only when the first Acquire of a free, exclusive lock
// takes it, and only for one lease. The Locker calls Describe for the others, and after each renewal.
type Describer interface {
	// Describe writes descriptions beside locks that are held, and ignores failures.
	Describe(ctx context.Context, all []Described)
}

// Described is a lock for a [Describer].
type Described struct {
	store.Lease
	Description string
	Since       time.Time
}

// BreakListener is a store whose Locker hears of broken locks only while it is subscribed.
type BreakListener interface {
	// Subscribe listens for messages about key, until Unsubscribe is called with the channel that it returns.
	Subscribe(key string) (channel string)
	Unsubscribe(channel string)
}

// LeaderHeartbeat is the interval between the heartbeats of a leader on a [LeaderFeed], with the default TTL.
const LeaderHeartbeat = 500 * time.Millisecond

// HeartbeatEvery returns that interval for a TTL. Whoever sets a long one does not mind waiting, and may pay by the command.
func HeartbeatEvery(ttl time.Duration) time.Duration {
	const defaultTTL, longest = 30 * time.Second, 30 * time.Second
	return min(max((ttl-defaultTTL)/10, LeaderHeartbeat), ttl/4, longest)
}

// LeaderFeed is a store on which leaders notify their followers, who then need neither poll nor queue.
// It keeps the announcement in the lock's [Description].
type LeaderFeed interface {
	// LeaderAndTTL is [store.LeaderReader.Leader], and also returns what is left of the lease.
	LeaderAndTTL(ctx context.Context, key string) (store.Leader, time.Duration, error)
	// Follow begins to follow the lock of key.
	Follow(key string) Follower
	// PublishChange notifies the followers of key that owner has begun or ceased to lead.
	PublishChange(ctx context.Context, key, owner string)
	// PublishHeartbeat notifies them that it still leads, or returns a [*store.LostError].
	PublishHeartbeat(ctx context.Context, l store.Lease) error
}

// Follower follows the lock of one key. A candidate uses it as its Place.
type Follower interface {
	Place
	// AwaitChange returns when the lock may have changed hands, or ctx is canceled. leader is its owner value, and
	// left what its lease had just now; 0 or less: not known.
	AwaitChange(ctx context.Context, leader string, left time.Duration)
	Close()
}

// Connections is a store whose connections matter to the Locker.
type Connections interface {
	// OneServer reports whether all keys are known to be on one server.
	OneServer() bool
	// SharesWrites reports whether concurrent calls share a connection, so that many may be in flight.
	SharesWrites() bool
	// Holding tells the store whether locks are held, for whose renewals it keeps a connection open.
	Holding(locks bool)
}

type holdsKey struct{}

// WithHolds returns a context for [store.Awaiter.Await] that carries [Waiter.Holds].
func WithHolds(ctx context.Context, keys []string) context.Context {
	if len(keys) == 0 {
		return ctx
	}
	return context.WithValue(ctx, holdsKey{}, keys)
}

// HoldsFrom returns the keys given to [WithHolds].
func HoldsFrom(ctx context.Context) []string {
	keys, _ := ctx.Value(holdsKey{}).([]string)
	return keys
}

// CompanionKeeper is a store that keeps tokens and groups of holders in further Redis keys, which must be in the hash
// slot of their lock. The Locker refuses those features for a key whose braces make that impossible.
type CompanionKeeper interface {
	// KeepsCompanions only marks the store. It is never called.
	KeepsCompanions()
}
