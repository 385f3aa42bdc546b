package redlock

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/holdfast-go/holdfast/internal/quorum"
	"github.com/holdfast-go/holdfast/internal/redis/keyspace"
	"github.com/holdfast-go/holdfast/internal/refusal"
)

// transport leads to one instance: a Redis server, or a simulation of one.
type transport interface {
	// name is what people call the instance.
	name() string
	// identify makes sure that no other client leads to it, unless that is known. It leaves a connection for requests.
	identify(ctx context.Context) error
	// young returns a *YoungError if it is known to have no vote yet, without asking.
	young() error
	// send sends a batch of requests and puts the answers into them.
	send(ctx context.Context, batch []*request)
	// watch calls wake, from any goroutine, when key may have been released there, until stop is
	// called. Neither waits for the instance.
	watch(key string, wake func()) (stop func())
	// close closes the connections for requests.
	close()
}

// operation is what a request asks of an instance.
type operation uint8

const (
	opAcquire operation = iota
	opRestore           // a held lock, on an instance that does not have it
	opRenew
	opExtend
	opRelease
	opQuery
)

// grants reports whether op may create a lock, for which the instance must be vetted.
func (op operation) grants() bool { return op <= opRestore }

// Answers to requests.
const (
	codeHad   int64 = 2 // it had the lock for this value already; to a renewal: for longer than the TTL
	codeYes   int64 = 1
	codeGone  int64 = 0
	codeTaken int64 = -1 // somebody else has it
	codeLow   int64 = -2 // the token is not above the counter
	codeAhead int64 = -3 // the token is too far ahead of the instance's clock
)

// holdKey names a hold.
type holdKey struct{ key, value string }

// lockArgs is what all requests for one hold share.
type lockArgs struct {
	holdKey
	token    int64       // 0: without fencing
	obsolete atomic.Bool // a quorum has released it, so a slow instance need not be asked for it any more

	// Arguments of commands, made once for all instances.
	keyArg, fenceArg, channelArg any

	wrapping *wrapping // nil: a plain lock
}

// wrapping is what a lock has whose scripts run inside another, which keeps further keys in step with it.
type wrapping struct {
	variant    variant
	keys, args []any // behind those of a plain lock
}

func newLockArgs(key, value string, token int64) lockArgs {
	var fence any
	if token != 0 {
		fence = keyspace.Fence(key)
	}
	return lockArgs{holdKey: holdKey{key, value}, token: token, keyArg: key, fenceArg: fence, channelArg: channelOf(key)}
}

// lease is a lock for some time. In a release that is how long the key stays.
type lease struct {
	*lockArgs
	ttl time.Duration
}

// receiver gets the answer of instance i, once for each request, on a goroutine of the node. It must not block.
type receiver interface{ answered(i int, r *request) }

// request is one command for one instance, and then its answer.
//
// Invariant: it runs at most once. So an answer tells what was done, and only a request that was
// sent and not answered leaves that open.
type request struct {
	lease
	leases  []lease // of a renewal; lease is the first
	query   *query  // of opQuery, which has no lease
	to      receiver
	op      operation
	bare    bool // an acquisition tries SET NX before its script
	raise   bool // a release raises the fence counter above the token
	publish bool // a release wakes waiters

	sent     bool  // it was written to a connection
	err      error // no answer, or a refusal
	code     int64
	list     []any         // the reply to a query; to a renewal a code or an error for each lease
	holder   string        // the value that stands in the way
	left     time.Duration // what is left of its lease; negative: no expiry
	vacant   string        // of a place: see lua/include/vacant.lua
	smallest int           // likewise
	counter  int64         // or the instance's clock, with codeAhead
}

// renewsSlots reports whether the request renews several places of one limit.
func (r *request) renewsSlots() bool { return len(r.leases) > 1 && r.wrapping != nil }

// mayHaveRun reports whether a request that has failed may have run, or may yet.
func (r *request) mayHaveRun() bool { return r.sent && refusal.MayHaveRun(r.err) }

// fault is the vote of a request that has failed.
func (r *request) fault() answer { return answer{vote: quorum.Fault, err: r.err, ran: r.mayHaveRun()} }

// fail gives err to all requests.
func fail(batch []*request, err error) {
	for _, r := range batch {
		r.err = err
	}
}
