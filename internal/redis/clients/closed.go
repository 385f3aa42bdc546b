package clients

import (
	"context"
	"errors"
	"time"

	"github.com/redis/go-redis/v9"
)

// ClosedProbe tells whether a client has been closed, for which go-redis has no method. It asks the
// client's pool for a connection with a canceled context: only a closed pool replies [redis.ErrClosed].
// Nothing is sent, and neither hooks, the Limiter nor the metrics of commands see the attempt.
//
// A ClosedProbe is not safe for concurrent use.
type ClosedProbe struct {
	process  redis.ProcessHook // below all hooks
	canceled context.Context
	cmd      redis.Cmder
}

// NewClosedProbe returns a ClosedProbe for client.
func NewClosedProbe(client *redis.Client) *ClosedProbe {
	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	p := &ClosedProbe{canceled: ctx, cmd: redis.NewCmd(ctx, "ping")}
	private := client.WithTimeout(time.Second) // has its own copy of the options
	o := private.Options()
	o.Limiter, o.OTelRecorder, o.MaxRetries = nil, discardMetrics{}, 0
	private.Conn().AddHook(innermost{&p.process})
	return p
}

// Closed reports whether the client has been closed.
func (p *ClosedProbe) Closed() bool { return errors.Is(p.process(p.canceled, p.cmd), redis.ErrClosed) }

// innermost is a hook that changes nothing. It stores the function that it is asked to wrap.
type innermost struct{ next *redis.ProcessHook }

func (h innermost) ProcessHook(next redis.ProcessHook) redis.ProcessHook {
	*h.next = next
	return next
}

func (innermost) DialHook(next redis.DialHook) redis.DialHook { return next }

func (innermost) ProcessPipelineHook(next redis.ProcessPipelineHook) redis.ProcessPipelineHook {
	return next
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
