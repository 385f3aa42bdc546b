package goredis

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/redis/go-redis/v9"
)

// closedProbe tells whether a client has been closed, for which go-redis has no method. It asks the
// client's pool for a connection with a canceled context: only a closed pool replies [redis.ErrClosed].
// Nothing is sent, and neither hooks, the Limiter nor the metrics of commands see the attempt.
type closedProbe struct {
	mu       sync.Mutex
	process  redis.ProcessHook // below all hooks
	canceled context.Context
	cmd      redis.Cmder
}

func newClosedProbe(client *redis.Client) *closedProbe {
	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	private := client.WithTimeout(time.Second) // has its own copy of the options
	o := private.Options()
	o.Limiter, o.OTelRecorder, o.MaxRetries = nil, discardMetrics{}, 0
	return &closedProbe{process: belowHooks(private.Conn().AddHook).one, canceled: ctx, cmd: redis.NewCmd(ctx, "ping")}
}

func (p *closedProbe) closed() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return errors.Is(p.process(p.canceled, p.cmd), redis.ErrClosed)
}

// discardMetrics is a [redis.OTelRecorder] that records nothing.
type discardMetrics struct{}

func (discardMetrics) RecordOperationDuration(context.Context, time.Duration, redis.Cmder, int, error, redis.ConnInfo, int) {
}

func (discardMetrics) RecordPipelineOperationDuration(context.Context, time.Duration, string, int, int, error, redis.ConnInfo, int) {
}

func (discardMetrics) RecordConnectionRelaxedTimeout(context.Context, int, redis.ConnInfo, string, string) {
}

func (discardMetrics) RecordStreamLag(context.Context, time.Duration, redis.ConnInfo, string, string, string) {
}
func (discardMetrics) RecordConnectionCreateTime(context.Context, time.Duration, redis.ConnInfo) {}
func (discardMetrics) RecordConnectionHandoff(context.Context, redis.ConnInfo, string)           {}
func (discardMetrics) RecordError(context.Context, string, redis.ConnInfo, string, bool, int)    {}
func (discardMetrics) RecordMaintenanceNotification(context.Context, redis.ConnInfo, string)     {}
func (discardMetrics) RecordConnectionWaitTime(context.Context, time.Duration, redis.ConnInfo)   {}
func (discardMetrics) RecordConnectionClosed(context.Context, redis.ConnInfo, string, error)     {}
func (discardMetrics) RecordPubSubMessage(context.Context, redis.ConnInfo, string, string, bool) {}
