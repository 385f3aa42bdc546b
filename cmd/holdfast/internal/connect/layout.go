package connect

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/redis/go-redis/v9"
)

// layoutPatience is how long one member of a Cluster may take to report the layout before others are asked too.
const layoutPatience = 250 * time.Millisecond

// openCluster returns a client of a Cluster, with limit for each timeout.
func (t Target) openCluster(limit time.Duration) *redis.ClusterClient {
	client := redis.NewClusterClient(&redis.ClusterOptions{
		Addrs: slices.Clone(t.addrs), Username: t.User, Password: t.Password, CredentialsProvider: t.credentials,
		TLSConfig: t.tls, Dialer: t.dialer(),
		DialTimeout: limit, ReadTimeout: limit, WriteTimeout: limit, ContextTimeoutEnabled: true, DialerRetries: 1,
	})
	client.OnNewNode(func(node *redis.Client) {
		others := slices.DeleteFunc(slices.Clone(t.addrs), func(addr string) bool { return addr == node.Options().Addr })
		node.AddHook(layoutHook{t, others, limit})
	})
	return client
}

// layoutHook lets the addresses of the URL answer for a member that is slow to report the layout of the Cluster. go-redis
// asks one at a time, in random order, so a silent one would use up the whole timeout of the first call.
type layoutHook struct {
	target Target
	others []string // the addresses, without that of the member
	limit  time.Duration
}

func (layoutHook) DialHook(next redis.DialHook) redis.DialHook { return next }

func (layoutHook) ProcessPipelineHook(next redis.ProcessPipelineHook) redis.ProcessPipelineHook {
	return next
}

func (h layoutHook) ProcessHook(next redis.ProcessHook) redis.ProcessHook {
	return func(ctx context.Context, cmd redis.Cmder) error {
		switch cmd := cmd.(type) {
		case *redis.ClusterShardsCmd:
			first := h.firstReply(ctx, cmd, next)
			cmd.SetVal(first.(*redis.ClusterShardsCmd).Val())
			return first.Err()
		case *redis.ClusterSlotsCmd: // before Redis 7.0
			first := h.firstReply(ctx, cmd, next)
			cmd.SetVal(first.(*redis.ClusterSlotsCmd).Val())
			return first.Err()
		}
		return next(ctx, cmd)
	}
}

// firstReply sends copies of cmd to the member and, after layoutPatience, to the others. It returns the first copy that
// gets a reply, or the member's if that fails before.
func (h layoutHook) firstReply(ctx context.Context, cmd redis.Cmder, member redis.ProcessHook) redis.Cmder {
	results := make(chan redis.Cmder, 1+len(h.others))
	send := func(process redis.ProcessHook) redis.Cmder {
		clone := cmd.Clone()
		go func() { // ends with the client, or with its timeout
			clone.SetErr(process(ctx, clone))
			results <- clone
		}()
		return clone
	}
	own := send(member)
	select {
	case <-results:
		return own
	case <-time.After(layoutPatience):
	}
	for _, addr := range h.others {
		t := h.target
		t.Kind, t.options = SingleServer, &redis.Options{Addr: addr}
		other := t.Open(h.limit)
		defer func() { _ = other.Close() }() // it has only read
		send(other.Process)
	}
	for {
		result := <-results
		if _, refused := errors.AsType[redis.Error](result.Err()); result == own || result.Err() == nil || refused {
			return result
		}
	}
}
