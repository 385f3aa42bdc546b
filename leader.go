package holdfast

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"time"

	"github.com/holdfast-go/holdfast/internal/bound"
	"github.com/holdfast-go/holdfast/internal/identity"
	"github.com/holdfast-go/holdfast/internal/redis/redisstore"
)

// leaderLook is how often Leaders asks a store that does not tell of changes, and pauses at most after an error.
const leaderLook = 500 * time.Millisecond

// Leader tells who leads key, see Lead. It needs no other rights than locks do, and returns within 5
// seconds. The answer may be outdated when it comes: only the context of Lead's function says that
// one may act as the leader. The Term of a holder that has not called Lead may be 0.
//
// Errors: ErrNotHeld if nobody leads; ErrUnavailable; ErrInvalid, also for a Store without the method Leader.
func (l *Locker) Leader(ctx context.Context, key string) (Leader, error) {
	leader, _, err := l.leader(ctx, key)
	return leader, err
}

// Leaders yields what Leader returns: now, and whenever that changes, until ctx ends. An error, such as
// ErrNotHeld while nobody leads, does not end it, unless it is ErrInvalid or ErrClosed. A term that is
// over within a moment may be left out.
//
//	for leader, err := range locker.Leaders(ctx, "scheduler") {
func (l *Locker) Leaders(ctx context.Context, key string) iter.Seq2[Leader, error] {
	return func(yield func(Leader, error) bool) {
		if _, err := l.settings(ctx, nil); err != nil {
			yield(Leader{}, err)
			return
		}
		waits, _, done := l.waitContext(ctx, 0)
		defer done()
		var follower *redisstore.Follower
		if l.redis != nil {
			follower = l.redis.Follow(l.config.prefix + key)
			defer follower.Close()
		}
		type state struct {
			leader        Leader
			known, failed bool
		}
		for last := (state{}); waits.Err() == nil; {
			leader, left, err := l.leader(ctx, key)
			now := state{leader, true, errors.Is(err, ErrUnavailable)}
			if ctx.Err() != nil || now != last && !yield(leader, err) || errors.Is(err, ErrInvalid) {
				return
			}
			if last = now; follower == nil || now.failed {
				bound.Sleep(waits, leaderLook)
			} else {
				follower.AwaitChange(waits, leader.Owner, left)
			}
		}
		if ctx.Err() == nil {
			yield(Leader{}, ErrClosed)
		}
	}
}

// leader is Leader, and also returns what is left of the lease, if that is known.
func (l *Locker) leader(ctx context.Context, key string) (Leader, time.Duration, error) {
	cfg, err := l.settings(ctx, nil)
	if err != nil {
		return Leader{}, 0, err
	}
	full, err := cfg.fullKey(key)
	store, ok := l.store.(leaderTeller)
	if err != nil || !ok && l.redis == nil {
		return Leader{}, 0, cmp.Or(err, invalid("Leader: this store cannot tell who leads"))
	}
	var leader Leader
	var left time.Duration
	_, err = l.run(&call{op: opOther, caller: ctx, stop: ctx.Done(), limit: inspectLimit, other: func(ctx context.Context) (err error) {
		if ok {
			leader, err = store.Leader(ctx, full)
			return err
		}
		h, err := l.redis.Holder(ctx, full)
		about := parseDescription(h.About)
		leader, left = Leader{Owner: h.Owner, Announcement: about.Announcement}, h.TTL
		if h.About != "" && !about.NoToken { // else the counter may be an earlier holder's token
			leader.Term = h.Token
		}
		return err
	}})
	switch {
	case err != nil:
		return Leader{}, 0, withContext(ctx, unavailable("ask for the leader of", key, err))
	case leader.Owner == "" || identity.GivenUp(leader.Owner) || identity.IsGroup(leader.Owner):
		return Leader{}, left, &chain{fmt.Sprintf("holdfast: nobody leads %q", key), []error{ErrNotHeld}}
	}
	leader.Holder, leader.Self = identity.Holder(leader.Owner), l.owns(leader.Owner)
	return leader, left, nil
}
