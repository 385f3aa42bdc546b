package redisstore

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/holdfast-go/holdfast/fencing"
	"github.com/holdfast-go/holdfast/internal/bound"
	"github.com/holdfast-go/holdfast/internal/contract"
	"github.com/holdfast-go/holdfast/internal/identity"
	"github.com/holdfast-go/holdfast/internal/redis/keyspace"
	"github.com/holdfast-go/holdfast/internal/redis/queue"
	"github.com/holdfast-go/holdfast/internal/redis/script"
	"github.com/holdfast-go/holdfast/internal/refusal"
	"github.com/holdfast-go/holdfast/store"
)

const gone = time.Duration(-2) // the PTTL of a key that does not exist

func aboutKey(key string) (string, bool) { return keyspace.Companion(key, "about") }

// Describe implements [contract.Describer].
func (s *Store) Describe(ctx context.Context, all []contract.Described) {
	var cmds []redis.Cmder
	for _, d := range all {
		sc := describeScript
		key, ok := aboutKey(d.Key)
		if c, _ := s.companions(d.Key); !d.Exclusive() {
			sc, key = labelScript, c.Named("places")
		}
		if ok { // by text, because nobody looks at the answers
			cmds = append(cmds, sc.Command(ctx, true, 2, d.Key, key, d.Owner, d.Description, d.Since.UnixMilli()))
		}
	}
	if len(cmds) > 0 {
		_ = s.ordinary.ProcessAll(ctx, cmds)
	}
}

// value returns what a GETRANGE has read of a lock's value, or redis.Nil, as read.lua does.
// Longer data is cut, and so is never taken for an owner.
func (s *Store) value(ctx context.Context, read *redis.StringCmd, key string) (string, error) {
	value, err := read.Result()
	if _, refused := refusal.Text(err); refused && !isData(err) {
		value, err = fromPrimary(ctx, s, key, s.Client.Pipeline().Get(ctx, key)).Result()
	}
	switch {
	case err == nil && value == "":
		err = redis.Nil
	case len(value) > identity.MaxOwner:
		value = value[:identity.MaxOwner-len("...")] + "..."
	}
	return value, err
}

// Inspect returns who holds the lock of key and who waits for it.
func (s *Store) Inspect(ctx context.Context, key string) (store.LockState, error) {
	return bound.Run(ctx, func(ctx context.Context) (store.LockState, error) { return s.inspect(ctx, key) })
}

func (s *Store) inspect(ctx context.Context, key string) (store.LockState, error) {
	if c, _ := s.companions(key); c != c.ForLastBraces() { // which of the names count here
		s.learnBraces(key, timeScript.ByText(ctx, s.Client, []string{key, c.Queue}).Err())
	}
	pipe := s.Client.Pipeline()
	read, left := pipe.GetRange(ctx, key, 0, identity.MaxOwner), pipe.PTTL(ctx, key)
	now := timeScript.ByText(ctx, pipe, []string{key}) // also keeps the pipeline on the primary, see fromPrimary
	var token *redis.StringCmd
	var order *redis.ZSliceCmd
	var waiters, told *redis.MapStringStringCmd
	c, ok := s.companions(key)
	if ok {
		token = pipe.GetRange(ctx, c.Fence, 0, identity.MaxOwner)
		order = pipe.ZRangeWithScores(ctx, c.Queue, 0, -1)
		waiters = pipe.HGetAll(ctx, c.Waiters)
		about, _ := aboutKey(key) // there is room for it, too
		told = pipe.HGetAll(ctx, about)
	}
	if err := flush(ctx, pipe); err != nil {
		return store.LockState{}, s.grade(err)
	}
	value, err := s.value(ctx, read, key)
	if err = cmp.Or(err, left.Err()); err != nil && !errors.Is(err, redis.Nil) {
		return store.LockState{}, s.grade(err)
	}
	whole := store.Holder{Owner: value, TTL: left.Val()}
	if ok {
		counter, _ := s.value(ctx, token, c.Fence)
		whole.Token = parseToken(counter)
		if ms, err := strconv.ParseInt(told.Val()["since"], 10, 64); err == nil && told.Val()["owner"] == value {
			whole.Description, whole.Since = told.Val()["about"], time.UnixMilli(ms)
		}
	}
	info := store.LockState{Key: key, Token: whole.Token}
	if info.Holders, err = s.holdersOf(ctx, key, whole); err != nil || !ok {
		return info, err
	}
	for _, err := range []error{order.Err(), waiters.Err(), now.Err()} {
		if err != nil && !isData(err) {
			return info, s.grade(err)
		}
	}
	us, _ := now.Int64()
	info.Waiters = liveWaiters(order.Val(), waiters.Val(), time.UnixMicro(us))
	return info, nil
}

// liveWaiters returns the members of a queue whose entries have not expired.
func liveWaiters(order []redis.Z, entries map[string]string, now time.Time) (waiters []store.Waiter) {
	for _, z := range order {
		owner, _ := z.Member.(string)
		if w, alive := readWaiter(owner, z.Score, entries[owner], now); alive {
			waiters = append(waiters, w)
		}
	}
	return waiters
}

// Leader implements [store.LeaderReader].
func (s *Store) Leader(ctx context.Context, key string) (store.Leader, error) {
	leader, _, err := s.LeaderAndTTL(ctx, key)
	return leader, err
}

// LeaderAndTTL implements [contract.LeaderFeed], by one command and with the permissions of a service.
func (s *Store) LeaderAndTTL(ctx context.Context, key string) (store.Leader, time.Duration, error) {
	c, ok := s.companions(key)
	if !ok {
		return store.Leader{}, 0, nil // it cannot have a token, and so no leader
	}
	about, _ := aboutKey(key)
	reply, err := s.run(ctx, s.ordinary, holderScript, repeatable, 3, key, c.Fence, about)
	text := script.Field[string](reply, 3)
	description := contract.ParseDescription(text)
	leader := store.Leader{Owner: script.Field[string](reply, 0), Announcement: description.Announcement}
	if text != "" && !description.NoToken { // else the counter may be an earlier holder's token
		leader.Term = parseToken(script.Field[string](reply, 2))
	}
	return leader, script.Left(script.Field[int64](reply, 1)), err
}

// parseToken returns 0 for what is none.
func parseToken(text string) fencing.Token {
	n, err := strconv.ParseInt(text, 10, 64)
	if err != nil {
		return 0
	}
	return fencing.Token(n)
}

// isData reports whether a key cannot be read because it has another type than ours have: it is data,
// whatever its name.
func isData(err error) bool {
	return refusal.Has(err, "WRONGTYPE")
}

// flush sends a pipeline. Its error is one that no command has: that of a connection that could
// not be made, such as WRONGPASS, is only here.
func flush(ctx context.Context, pipe redis.Pipeliner) error {
	cmds, err := pipe.Exec(ctx)
	if slices.ContainsFunc(cmds, func(c redis.Cmder) bool { return c.Err() != nil }) {
		return nil // each tells its own
	}
	return err
}

// readWaiter reads a waiter's entry, see place.lua.
func readWaiter(owner string, ticket float64, text string, now time.Time) (w store.Waiter, alive bool) {
	fields := strings.SplitN(text, " ", 5)
	if len(fields) < 4 {
		return w, false
	}
	deadline, err := strconv.ParseInt(fields[1], 10, 64)
	kind, holds, _ := strings.Cut(fields[3], ":")
	w = store.Waiter{Owner: owner, Holds: parseHolds(holds)}
	n, _ := fmt.Sscanf(kind, "%1d+%d+%d", new(int), &w.Limit, &w.Places)
	w.Shared = n == 3 && w.Limit == 0
	w.Waited = max(0, now.Sub(time.UnixMilli(int64(ticket))))
	left, longest := time.UnixMilli(deadline).Sub(now.Truncate(time.Millisecond)), time.Minute // as alive in queue.lua
	if int64(ticket) > now.UnixMilli() {
		longest = queue.MaxHandOverTTL
	}
	return w, err == nil && left >= 0 && left <= longest
}
