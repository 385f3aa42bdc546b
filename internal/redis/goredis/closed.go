package goredis

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/redis/go-redis/v9"
)

// closedProbe returns a function that reports whether a client has been closed, for which go-redis has no method. It asks
// the client's pool for a connection with a canceled context: only a closed pool replies [redis.ErrClosed].
// Nothing is sent, and neither hooks, the Limiter nor the metrics of commands see the attempt.
func closedProbe(client *redis.Client) func() bool {
	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	private := client.WithTimeout(time.Second) // has its own copy of the options
	o := private.Options()
	o.Limiter, o.OTelRecorder, o.MaxRetries = nil, discardMetrics{}, 0
	process, cmd := belowHooks(private.Conn().AddHook).one, redis.NewCmd(ctx, "ping")
	var mu sync.Mutex
	return func() bool {
		mu.Lock()
		defer mu.Unlock()
		return errors.Is(process(ctx, cmd), redis.ErrClosed)
	}
}
