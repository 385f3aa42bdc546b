package redisstore

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/holdfast-go/holdfast/internal/bound"
	"github.com/holdfast-go/holdfast/internal/identity"
	"github.com/holdfast-go/holdfast/internal/redis/clients"
	"github.com/holdfast-go/holdfast/internal/redis/keyspace"
	"github.com/holdfast-go/holdfast/internal/refusal"
	"github.com/holdfast-go/holdfast/store"
)

// scanPage is how many keys a SCAN looks at: a few milliseconds of the server's time. With small
// pages millions of keys take a minute, most of it round trips.
const scanPage = 10_000

// scan calls page for the names of some keys at a time, from each primary, until that says that it
// is enough. After an error it goes on with the next primary, and returns the first one at the end.
func (s *Store) scan(ctx context.Context, match string, page func(c redis.UniversalClient, keys []string) (more bool, err error)) error {
	primaries, failed := bound.Run(ctx, s.Client.Primaries)
	for _, c := range primaries {
		for cursor := uint64(0); ; {
			keys, next, err := clients.Scan(ctx, c, cursor, match, scanPage)
			more := false
			if err == nil {
				more, err = page(c, keys)
			}
			if err == nil && !more {
				return nil
			}
			if failed == nil {
				failed = err
			}
			if cursor = next; err != nil || cursor == 0 {
				break
			}
		}
	}
	return s.grade(failed)
}

// listPage is what holders returns for the keys of one SCAN.
type listPage struct {
	held   []store.LockState
	unread error
}

// readPage is holders, but returns when ctx is canceled.
func (s *Store) readPage(ctx context.Context, pipeline func() redis.Pipeliner, keys []string) (listPage, error) {
	return bound.Run(ctx, func(ctx context.Context) (p listPage, err error) {
		p.held, p.unread, err = s.holders(ctx, pipeline, keys)
		return p, err
	})
}

// List implements [store.Inspector].
func (s *Store) List(ctx context.Context, prefix, pattern string, yield func(store.LockState) bool) error {
	var unread error // the first: a lock that cannot be read must not look like none
	err := s.scan(ctx, keyspace.QuoteGlob(prefix)+pattern, func(c redis.UniversalClient, keys []string) (bool, error) {
		found, err := s.readPage(ctx, c.Pipeline, keys)
		if err != nil {
			return false, err
		}
		if unread == nil {
			unread = found.unread
		}
		for _, info := range found.held {
			if !yield(info) {
				return false, nil
			}
		}
		return true, nil
	})
	if err == nil {
		err = s.grade(unread)
	}
	return err
}

// pagesBeforeRoll is from how many pages on a roll call replaces the scan for queues, which also finds waiters that cannot answer.
const pagesBeforeRoll = 10

// contended returns the keys with a prefix that somebody waits for.
func (s *Store) contended(ctx context.Context, prefix string) (keys []string, err error) {
	pages := 0
	err = s.scan(ctx, "*:queue*", func(_ redis.UniversalClient, queues []string) (bool, error) {
		for _, queue := range queues {
			if key, ok := keyspace.OfQueue(queue); ok && strings.HasPrefix(key, prefix) {
				keys = append(keys, key)
			}
		}
		pages++
		if pages != pagesBeforeRoll || !s.allAttend(ctx) {
			return true, nil
		}
		called, incomplete := s.callRoll(ctx, prefix)
		for key, as := range called {
			if as != roleHeld {
				keys = append(keys, key)
			}
		}
		return incomplete != nil, nil
	})
	return keys, err
}

// readValues reads the start of each key. Most may be data, of any size: what is longer than a lock's value is none.
func readValues(ctx context.Context, pipe redis.Pipeliner, keys []string) ([]*redis.StringCmd, error) {
	values := make([]*redis.StringCmd, len(keys))
	for i, key := range keys {
		values[i] = pipe.GetRange(ctx, key, 0, identity.MaxOwner)
	}
	return values, flush(ctx, pipe)
}

// locksAmong returns the keys whose values are those of a Locker, and why one could not be read.
func locksAmong(ctx context.Context, c redis.UniversalClient, keys []string) (locks []string, err error) {
	values, err := readValues(ctx, c.Pipeline(), keys)
	for i, read := range values {
		if identity.IsOwner(read.Val()) {
			locks = append(locks, keys[i])
		}
		if err == nil && read.Err() != nil && !isNoLock(read.Err()) {
			err = fmt.Errorf("%q: %w", keys[i], read.Err())
		}
	}
	return locks, err
}

// holders returns those of the keys that are held locks, and why one could not be read.
func (s *Store) holders(ctx context.Context, pipeline func() redis.Pipeliner, keys []string) (held []store.LockState, unread, err error) {
	if len(keys) == 0 {
		return nil, nil, nil
	}
	values, err := readValues(ctx, pipeline(), keys)
	if err != nil {
		return nil, nil, err
	}
	pipe := pipeline()
	lefts := make([]*redis.DurationCmd, len(keys))
	queues := map[string]*redis.ZSliceCmd{}
	for i, key := range keys {
		if identity.IsOwner(values[i].Val()) {
			lefts[i] = pipe.PTTL(ctx, key)
			if names, ok := s.companions(key); ok {
				queues[key] = pipe.ZRangeWithScores(ctx, names.Queue, 0, -1)
			}
		}
	}
	if err := flush(ctx, pipe); err != nil {
		return nil, nil, err
	}
	for i, key := range keys {
		value, err := values[i].Result()
		if lefts[i] != nil {
			err = lefts[i].Err()
		}
		_, refused := refusal.Text(err)
		switch {
		case err == nil:
			if lefts[i] != nil && lefts[i].Val() != gone {
				holders, err := s.holdersOf(ctx, key, store.Holder{Owner: value, TTL: lefts[i].Val()})
				if err != nil {
					return nil, nil, err
				}
				held = append(held, store.LockState{Key: key, Holders: holders})
			}
		case isNoLock(err):
		case !refused:
			return nil, nil, err
		case unread == nil:
			unread = fmt.Errorf("%q: %w", key, err)
		}
	}
	return held, unread, s.addWaiters(ctx, pipeline(), held, queues)
}

// addWaiters fills in the waiters of the locks whose queues, by key, are not empty. A queue that the server
// refuses to show counts as empty: listing locks does not require permission to read it.
func (s *Store) addWaiters(ctx context.Context, pipe redis.Pipeliner, held []store.LockState, queues map[string]*redis.ZSliceCmd) error {
	entries := map[int]*redis.MapStringStringCmd{}
	var now *redis.Cmd
	for i, lock := range held {
		if queue := queues[lock.Key]; queue != nil && len(queue.Val()) > 0 {
			names, _ := s.companions(lock.Key)
			entries[i] = pipe.HGetAll(ctx, names.Waiters)
			if now == nil {
				now = timeScript.ByText(ctx, pipe, []string{lock.Key})
			}
		}
	}
	if now == nil {
		return nil
	}
	_, err := pipe.Exec(ctx)
	if _, refused := refusal.Text(err); err != nil && !refused {
		return err
	}
	us, _ := now.Int64()
	for i, entry := range entries {
		held[i].Waiters = liveWaiters(queues[held[i].Key].Val(), entry.Val(), time.UnixMicro(us))
	}
	return nil
}

// isNoLock reports whether err is the reply for a key that is no string, or has gone to another server.
func isNoLock(err error) bool {
	text, _ := refusal.Text(err)
	return slices.ContainsFunc([]string{"WRONGTYPE", "MOVED", "ASK"}, func(code string) bool { return refusal.Says(text, code) })
}
