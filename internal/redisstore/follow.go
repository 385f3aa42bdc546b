package redisstore

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/holdfast-go/holdfast/internal/bound"
	"github.com/holdfast-go/holdfast/internal/contract"
	"github.com/holdfast-go/holdfast/internal/keyspace"
	"github.com/holdfast-go/holdfast/internal/refusal"
	"github.com/holdfast-go/holdfast/internal/schedule"
	"github.com/holdfast-go/holdfast/store/clock"
)

// Followers of a leader take no places in the queue, whose heartbeats would cost three commands for each
// of them in two seconds. They listen on a channel of the key. The leader says there for how many
// milliseconds its lease lasts, and its owner value: a channel is also that of the same key in other
// databases. Any other message says that the lead may have changed.

const (
	pollSilentHolder = 10 * time.Second // how often a follower looks at a holder that says nothing
	pollUnsubscribed = time.Second      // or while it has no subscription
)

// Follower follows the lock of one key.
type Follower struct {
	s        *Store
	key      string
	channel  string
	changed  chan struct{} // one element
	lasts    atomic.Int64  // the clock.Instant until which the leader has said that its lease lasts
	leader   string        // the owner value that was last seen; guarded by followers.mu
	silent   string        // the last holder whose silence has cast doubt on the subscription
	failures int           // of attempts, in a row
}

// followers are those of a Store, by channel.
type followers struct {
	mu  sync.Mutex
	all map[string][]*Follower
}

func leadChannel(key string) string { return channelPrefix + "{" + keyspace.Tag(key) + "}:lead:" + key }

// Follow begins to follow the lock of key. Close must end that.
func (s *Store) Follow(key string) *Follower {
	f := &Follower{s: s, key: key, channel: leadChannel(key), changed: make(chan struct{}, 1)}
	s.followers.mu.Lock()
	defer s.followers.mu.Unlock()
	s.followers.all[f.channel] = append(s.followers.all[f.channel], f)
	s.listener.Use(f.channel)
	return f
}

// Close ends the subscription.
func (f *Follower) Close() {
	set := &f.s.followers
	set.mu.Lock()
	defer set.mu.Unlock()
	if set.all[f.channel] = slices.DeleteFunc(set.all[f.channel], func(g *Follower) bool { return g == f }); len(set.all[f.channel]) == 0 {
		delete(set.all, f.channel)
	}
	f.s.listener.Leave(f.channel)
}

// Await is AwaitChange for a candidate, whose last attempt has ended with last. It returns why ctx has ended.
func (f *Follower) Await(ctx context.Context, last error) error {
	if held, ok := errors.AsType[*contract.HeldError](last); ok {
		f.failures = 0
		asked := clock.Now()
		leader := f.askLeader(ctx)
		if left := held.TTL - clock.Now().Sub(asked); left > 0 || held.TTL <= 0 {
			f.AwaitChange(ctx, leader, left)
		}
	} else {
		f.failures++
		bound.Sleep(ctx, schedule.Backoff(f.failures, schedule.FirstPause, pollUnsubscribed))
	}
	return context.Cause(ctx)
}

// askLeader returns the owner value of the holder, which a refusal does not tell; "" if it is not known.
func (f *Follower) askLeader(ctx context.Context) (owner string) {
	if !f.s.listener.IsSubscribed(f.channel) {
		return ""
	}
	ctx, cancel := context.WithTimeout(ctx, pollUnsubscribed)
	defer cancel()
	_ = refusal.Contain(func() error { // then it looks again when the lease ends
		h, err := f.s.Holder(ctx, f.key)
		owner = h.Owner
		return err
	})
	return owner
}

// Leave ends a candidate's wait, in which it has heard nothing but by its own attempts.
func (f *Follower) Leave() contract.LastSeen { return contract.LastSeen{} }

// AwaitChange returns when the lock may have changed hands, or ctx ends. leader is its owner value, and left
// what its lease had just now; 0 or less: not known.
func (f *Follower) AwaitChange(ctx context.Context, leader string, left time.Duration) {
	f.s.followers.mu.Lock()
	f.leader = leader
	f.lasts.Store(0)
	f.s.followers.mu.Unlock()
	if left <= 0 || left > pollSilentHolder {
		left = pollSilentHolder
	}
	end := clock.Now().Add(left + time.Millisecond)
	for ; left > 0; left = cmp.Or(clock.Instant(f.lasts.Load()), end).Sub(clock.Now()) {
		select {
		case <-time.After(min(left, pollUnsubscribed)):
			if !f.s.listener.IsSubscribed(f.channel) {
				return
			}
		case <-f.changed:
			return
		case <-ctx.Done():
			return
		}
	}
	// The subscription may be to an old primary. A holder that is no leader is silent too, so once is enough.
	if leader != "" && (leader != f.silent || f.lasts.Load() != 0) {
		f.silent = leader
		f.s.listener.ResubscribeIfSilent()
	}
}

// PublishLease tells the followers of key how long the leader's lease lasts, or with 0 that the lead has
// changed. Followers that do not hear it look for themselves.
func (s *Store) PublishLease(ctx context.Context, key, owner string, lasts time.Duration) {
	verb := "publish"
	if s.shardedChannels() {
		verb = "spublish"
	}
	cmd := redis.NewCmd(ctx, verb, leadChannel(key), strconv.FormatInt(clock.Millis(lasts), 10)+" "+owner)
	cmd.SetFirstKeyPos(1)
	_ = refusal.Contain(func() error { return s.urgent.Process(ctx, cmd) })
}

// tell passes a message on to the followers on its channel.
func (set *followers) tell(channel, text string) {
	set.mu.Lock()
	defer set.mu.Unlock()
	lasts, owner, _ := strings.Cut(text, " ")
	for _, f := range set.all[channel] {
		if ms, err := strconv.ParseInt(lasts, 10, 32); err == nil && ms > 0 {
			if owner == f.leader {
				f.lasts.Store(int64(clock.Now().Add(time.Duration(ms) * time.Millisecond)))
			}
			continue
		}
		f.lasts.Store(0)
		select {
		case f.changed <- struct{}{}:
		default:
		}
	}
}
