package link

import (
	"slices"

	"github.com/redis/go-redis/v9"
)

// withHooks returns a copy of client that runs the hooks which client has now, and then d in place of
// its pool. The copy has no Limiter. It shares the pool with client, and so must not be closed.
func withHooks(client *redis.Client, d divert) *redis.Client {
	private := client.WithTimeout(client.Options().ReadTimeout) // has its own options and list of hooks
	o := private.Options()
	o.Limiter = nil
	if o.ReadTimeout == 0 { // no limit: nothing would end a read on a borrowed connection
		o.ReadTimeout = defaultTimeout
	}
	private.AddHook(d)
	return private
}

// divert is an innermost hook. Its functions are given the way into the client's pool, and may be nil.
type divert struct {
	one  func(pool redis.ProcessHook) redis.ProcessHook
	many func(pool redis.ProcessPipelineHook) redis.ProcessPipelineHook
}

func (divert) DialHook(next redis.DialHook) redis.DialHook { return next }

func (d divert) ProcessHook(next redis.ProcessHook) redis.ProcessHook {
	if d.one == nil {
		return next
	}
	return d.one(next)
}

func (d divert) ProcessPipelineHook(next redis.ProcessPipelineHook) redis.ProcessPipelineHook {
	if d.many == nil {
		return next
	}
	return d.many(next)
}

// chain wraps next in hooks, as go-redis does. It is for the hooks that withHooks cannot run.
func chain[F redis.DialHook | redis.ProcessHook | redis.ProcessPipelineHook](hooks []redis.Hook, wrap func(redis.Hook, F) F, next F) F {
	for _, hook := range slices.Backward(hooks) {
		if wrapped := wrap(hook, next); wrapped != nil {
			next = wrapped
		}
	}
	return next
}
