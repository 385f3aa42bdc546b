package holdfast

import (
	"context"
	"iter"
	"strings"
	"time"

	"github.com/holdfast-go/holdfast/fencing"
	"github.com/holdfast-go/holdfast/internal/identity"
	"github.com/holdfast-go/holdfast/internal/redis/redisstore"
	"github.com/holdfast-go/holdfast/internal/refusal"
)

const (
	inspectLimit = 5 * time.Second

	// holderKey is put before a holder's name, for the key that says that it is in use.
	holderKey = "holdfast:holder:"
)

// LockInfo is what Inspect and List tell of a lock, as it was when they asked.
type LockInfo struct {
	Key    string        // without the prefix of the Locker
	Owner  string        // the value of the key, at most 256 bytes of it; "": the lock is free
	Holder string        // the holder's name in that
	TTL    time.Duration // what is left of the lease; negative: no expiry, or the lock is free
	Token  fencing.Token // the latest that the counter beside the key has given; 0: none. Not in List

	// What a Locker with WithInspect or WithLabels tells; not in List.
	Since  time.Time         // since when it is held, by the holder's clock; zero: not known
	Host   string            // of the holder
	PID    int               // of its process
	Labels map[string]string // of WithLabels

	// Holders are all who hold it: one, or readers, or those with places of a limit. The one whose lease ends
	// first comes first, and the fields above tell of it.
	Holders []HolderInfo `json:",omitempty"`

	// Waiters is the queue, the next waiter first. Not in List.
	Waiters []WaiterInfo
}

// Free reports whether nobody holds the lock.
func (i LockInfo) Free() bool { return i.Owner == "" }

// HolderInfo tells of one holder of a lock. Most fields are as in LockInfo.
type HolderInfo struct {
	Owner, Holder string
	Kind
	Slots  []int // its places of a limit
	TTL    time.Duration
	Token  fencing.Token
	Since  time.Time
	Host   string
	PID    int
	Labels map[string]string
}

// WaiterInfo describes one waiter for a lock.
type WaiterInfo struct {
	Owner  string        // what the value of the key will be
	Holder string        // the name in that
	Waited time.Duration // for how long, by the server's clock
	Holds  []string      // the locks that its flow holds meanwhile, without the prefix if they have it; a long list is cut
	Kind                 // of lock that it wants

	// Deprecated: use Waited, which is the same.
	Waits time.Duration
}

// Inspect tells who holds the lock of key and who waits for it, on one Redis. It changes
// nothing. It comes back within 5 seconds (or with the client's own timeouts), or when ctx ends.
// Errors: ErrInvalid, also for other stores; ErrUnavailable.
func (l *Locker) Inspect(ctx context.Context, key string) (LockInfo, error) {
	return l.inspect(ctx, "Inspect", key)
}

func (l *Locker) inspect(ctx context.Context, what, key string) (LockInfo, error) {
	if err := l.needRedis(ctx, what); err != nil {
		return LockInfo{}, err
	}
	full, err := l.config.fullKey(key)
	if err != nil {
		return LockInfo{}, err
	}
	limited, cancel := context.WithTimeout(ctx, inspectLimit)
	defer cancel()
	var found redisstore.Info
	if err := refusal.Contain(func() error { found, err = l.redis.Inspect(limited, full); return err }); err != nil {
		return LockInfo{}, withContext(ctx, unavailable(strings.ToLower(what), key, err))
	}
	found.Key = key
	return l.lockInfo(found), nil
}

func (l *Locker) lockInfo(found redisstore.Info) LockInfo {
	info := LockInfo{Key: found.Key, TTL: -1, Token: found.Token}
	for _, h := range found.Holders {
		told := parseDescription(h.About)
		info.Holders = append(info.Holders, HolderInfo{
			Owner: h.Owner, Holder: identity.Holder(h.Owner), Kind: h.Kind, Slots: h.Slots, TTL: h.TTL, Token: h.Token,
			Since: h.Since, Host: told.Host, PID: told.PID, Labels: told.Labels,
		})
	}
	if len(info.Holders) > 0 {
		h := info.Holders[0]
		info.Owner, info.Holder, info.TTL = h.Owner, h.Holder, h.TTL
		info.Since, info.Host, info.PID, info.Labels = h.Since, h.Host, h.PID, h.Labels
	}
	for _, w := range found.Waiters {
		for i := range w.Holds {
			w.Holds[i] = strings.TrimPrefix(w.Holds[i], l.config.prefix)
		}
		info.Waiters = append(info.Waiters, WaiterInfo{Owner: w.Owner, Holder: w.Holder, Waited: w.Waits, Waits: w.Waits, Holds: w.Holds, Kind: w.Kind})
	}
	return info
}

// List iterates over the locks that are held and whose keys, without the prefix of the Locker,
// match a pattern of Redis ("order:*", see its command SCAN). It asks each master, by SCAN, a
// page at a time, and changes nothing. Values that are not those of a Locker are left out.
// Locks that are taken or released meanwhile may be in it or not, and one may come twice.
//
//	for info, err := range locker.List(ctx, "order:*") {
//
// An error is the last that it yields: ErrInvalid for an empty pattern and for other stores than
// one Redis, else ErrUnavailable. What it yields before that is true, but not all: a master that
// fails does not keep it from asking the others.
func (l *Locker) List(ctx context.Context, pattern string) iter.Seq2[LockInfo, error] {
	return func(yield func(LockInfo, error) bool) {
		err := l.needRedis(ctx, "List")
		if err == nil && pattern == "" {
			err = invalid("List: empty pattern")
		}
		if err != nil {
			yield(LockInfo{}, err)
			return
		}
		stopped := false
		err = l.redis.List(ctx, l.config.prefix, pattern, func(page []redisstore.Info) bool {
			for _, info := range page {
				if strings.Contains(info.Key, holderKey) {
					continue // a key of ReleaseHolder is no lock of anybody's
				}
				if stopped = !yield(l.lockInfo(info), nil); stopped {
					return false
				}
			}
			return true
		})
		if err != nil && !stopped {
			yield(LockInfo{}, withContext(ctx, unavailable("list", pattern, err)))
		}
	}
}
