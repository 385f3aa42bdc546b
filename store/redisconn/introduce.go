package redisconn

import (
	"context"
	"errors"
	"time"

	"github.com/holdfast-go/holdfast/internal/redis/keyspace"
	"github.com/holdfast-go/holdfast/internal/redis/wire"
	"github.com/holdfast-go/holdfast/internal/refusal"
)

// This file makes a client learn of a new primary, which it does when one of its own commands is redirected there.

// askNextAfter is the time between two attempts on a Cluster. A client may pick a frozen member several times in a row, and
// a holder has only the grace period.
const askNextAfter = 25 * time.Millisecond

// introduce sends a command that meets the redirect to the primary of key. That takes a write, which deletes a key that never
// exists: a replica answers a read itself if the client has sent READONLY.
func introduce(ctx context.Context, client Client, key string, build func(wire.Command) Command) error {
	if unused, ok := keyspace.Companion(key, "unused"); ok {
		reply := client.Do(ctx, build(wire.New("del", unused)))
		if !refusal.Has(reply.Err, "NOPERM") {
			return reply.Err
		}
	}
	return client.Do(ctx, build(wire.New("pttl", key))).Err
}

// introduceByAnyMember is introduce for a Cluster. The client sends the first attempt to the former primary of key, which may be
// frozen. So further attempts follow until a server replies. They declare no keys, and so may go to any member.
func introduceByAnyMember(ctx context.Context, client Client, key string) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	next := time.NewTicker(askNextAfter)
	defer next.Stop()
	for build := commandOf; ctx.Err() == nil; build = commandWithoutKeys {
		go func() { // It ends with ctx. Nobody waits for it, because the client may be in a dial that it cannot cancel.
			err := refusal.Contain(func() error { return introduce(ctx, client, key, build) })
			if err == nil || refusal.IsReply(err) || errors.Is(err, ErrClosed) {
				cancel()
			}
		}()
		select {
		case <-next.C:
		case <-ctx.Done():
		}
	}
}

func commandWithoutKeys(cmd wire.Command) Command {
	c := commandOf(cmd)
	c.Keys = nil
	return c
}
