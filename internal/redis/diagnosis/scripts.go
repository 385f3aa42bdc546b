package diagnosis

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/holdfast-go/holdfast/internal/redis/clients"
	"github.com/holdfast-go/holdfast/internal/redis/keyspace"
	"github.com/holdfast-go/holdfast/internal/refusal"
	"github.com/holdfast-go/holdfast/lua"
)

// This file has all that the trial knows of the keys, arguments and replies of the lock scripts.

const (
	channelPrefix = "holdfast:"
	trialMillis   = int64(trialTTL / time.Millisecond)

	// fenceSource draws a token from a counter that, unlike a real one, expires.
	fenceSource = `redis.call('SET', KEYS[1], '1', 'PX', ARGV[1]) return redis.call('INCR', KEYS[1])`
)

var (
	acquireScript = clients.NewScript(lua.Acquire)
	renewScript   = clients.NewScript(lua.Renew)
	waitScript    = clients.NewScript(lua.Wait)
	releaseScript = clients.NewScript(lua.Release)
	noteScript    = clients.NewScript(lua.Note)
	fenceScript   = clients.NewScript(fenceSource)
)

// keys returns the key and its companions, as scripts want them.
func (t *trial) keys() []string {
	c, ok := keyspace.CompanionsOf(t.key)
	if !ok {
		return []string{t.key}
	}
	return []string{t.key, c.Queue, c.Waiters, c.Fence}
}

// waitsKey returns the key at which the holder records what it waits for.
func (t *trial) waitsKey() string {
	key, _ := keyspace.Companion(t.key, "waits")
	return key
}

// allKeys returns every key that the trial may write.
func (t *trial) allKeys() []string {
	if !t.queues {
		return t.keys()
	}
	return append(t.keys(), t.waitsKey())
}

// runNoop releases the lock for an owner that does not hold it, by text or by digest.
func (t *trial) runNoop(ctx context.Context, by func(*clients.Script, context.Context, clients.Evaler, []string, ...any) *redis.Cmd) error {
	return by(releaseScript, ctx, t.c, t.keys(), t.owner+".probe", "").Err()
}

// runAcquire asks for the lock that t.owner already holds.
func (t *trial) runAcquire(ctx context.Context) error {
	reply, err := acquireScript.Run(ctx, t.c, []string{t.key}, t.owner, trialMillis).Slice()
	if err == nil && (len(reply) < 2 || reply[0] != int64(2)) {
		return &replyError{reply}
	}
	return err
}

// runRenew renews the lease of t.owner.
func (t *trial) runRenew(ctx context.Context) error {
	reply, err := renewScript.Run(ctx, t.c, []string{t.key}, t.owner, trialMillis).Slice()
	switch {
	case err != nil:
		return err
	case len(reply) != 1:
		return &replyError{reply}
	case reply[0] == int64(1):
		return nil
	}
	if text, ok := reply[0].(string); ok {
		return refusal.Reply(text)
	}
	return &replyError{reply[0]}
}

// runWait puts t.next into the queue.
func (t *trial) runWait(ctx context.Context) error {
	verb, channel := t.verb, t.channel
	if t.ps == nil {
		verb, channel = "", ""
	}
	data := fmt.Sprintf("%d 0 %s %s", trialMillis, verb, channel)
	reply, err := waitScript.Run(ctx, t.c, t.keys(), t.next, 1, trialMillis, trialMillis, 0, data).Slice()
	if err != nil || len(reply) > 1 && reply[0] == int64(0) {
		return err
	}
	return &replyError{reply}
}

// runRelease releases owner's lock and reports whether it was handed to t.next.
func (t *trial) runRelease(ctx context.Context, owner string) (handed bool, err error) {
	reply, err := releaseScript.Run(ctx, t.c, t.keys(), owner, "").Result()
	if err != nil || reply == int64(1) {
		return false, err
	}
	if list, _ := reply.([]any); len(list) == 4 && list[1] == t.next {
		return true, nil
	}
	return false, &replyError{reply}
}

// isGrant reports whether a message says that t.next has the lock.
func (t *trial) isGrant(message string) bool { return strings.HasSuffix(message, " "+t.next) }

// runFence draws a token.
func (t *trial) runFence(ctx context.Context) error {
	c, _ := keyspace.CompanionsOf(t.key)
	return fenceScript.Run(ctx, t.c, []string{c.Fence}, trialMillis).Err()
}

// runNote records a wait under the field "1".
func (t *trial) runNote(ctx context.Context) error {
	return noteScript.Run(ctx, t.c, []string{t.waitsKey()}, "1", "{}", trialMillis).Err()
}
