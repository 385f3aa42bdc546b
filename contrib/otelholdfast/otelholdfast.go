// Package otelholdfast reports the locks of a [holdfast.Locker] to OpenTelemetry, as metrics and spans.
//
//	locker, err := holdfast.New(client, holdfast.WithPrefix("lock:"), otelholdfast.Instrument())
//
// Each acquisition has a span for its wait and a span for its hold, both children of the caller's span. With
// [holdfast.WithInspect], the span of a wait links to the spans of the holders that it has waited for.
//
// Metrics carry the name of a key, which is its first part by default. Only jobs and leaders are also reported with
// their whole key, for at most 100 keys. [WithName] changes the names, and keeps all keys out of the metrics.
// The metrics are listed in docs/observability.md, and alerts.yml has alert rules for Prometheus.
package otelholdfast

import (
	"context"
	"errors"
	"runtime/debug"
	"sync"
	"time"

	"go.opentelemetry.io/otel"
	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/metric"
	"go.opentelemetry.io/otel/trace"

	"github.com/holdfast-go/holdfast"
)

// ScopeName is the instrumentation scope of the metrics and spans.
const ScopeName = "github.com/holdfast-go/holdfast/contrib/otelholdfast"

// version returns the version of this module in the running program.
var version = sync.OnceValue(func() string {
	if info, ok := debug.ReadBuildInfo(); ok {
		for _, module := range info.Deps {
			if module.Path == ScopeName {
				return module.Version
			}
		}
	}
	return "(devel)"
})

// Attributes of metrics and spans.
const (
	nameKey    = attribute.Key("holdfast.name")
	keyKey     = attribute.Key("holdfast.key")
	kindKey    = attribute.Key("holdfast.kind")
	outcomeKey = attribute.Key("holdfast.outcome")
	reasonKey  = attribute.Key("holdfast.reason")

	// From the semantic conventions of OpenTelemetry.
	serverAddressKey = attribute.Key("server.address")
	serverPortKey    = attribute.Key("server.port")
)

// Option configures [Instrument].
type Option func(*config)

type config struct {
	meters  metric.MeterProvider
	tracers trace.TracerProvider
	name    func(key string) string // nil: the key's first part
}

// WithMeterProvider sets the provider of the metrics. The default, also for nil, is the global one.
func WithMeterProvider(provider metric.MeterProvider) Option {
	return func(c *config) { c.meters = provider }
}

// WithTracerProvider sets the provider of the spans. The default, also for nil, is the global one.
func WithTracerProvider(provider trace.TracerProvider) Option {
	return func(c *config) { c.tracers = provider }
}

// WithName sets the function that derives the attribute holdfast.name from a key. It must be safe for concurrent
// use, and should return few different names.
//
// By default the name is the part of the key before the first ":" or "/", such as "order" for "order:7". A key
// without either is named "other", unless it is that of a job or a leader, which is its own name.
//
// Whatever the function returns, there are at most 100 names for jobs and leaders and 100 for other locks, of at
// most 64 bytes. Further names are reported as "other". These limits hold for each call of [Instrument].
//
// With this option no metric carries a key. Give each job and each election a name of its own, because in the
// alerts a healthy one can hide a failing one of the same name.
func WithName(name func(key string) string) Option {
	return func(c *config) { c.name = name }
}

// Instrument returns an option for [holdfast.New] and the other constructors that reports all locks of the Locker.
// It works beside any [holdfast.WithObserver]. A process with many Lockers should pass one result to all of them,
// so that they share the limits of [WithName].
//
// Errors of OpenTelemetry go to its global error handler, see [otel.Handle].
func Instrument(opts ...Option) holdfast.Option {
	var c config
	for _, opt := range opts {
		opt(&c)
	}
	if c.meters == nil {
		c.meters = otel.GetMeterProvider()
	}
	if c.tracers == nil {
		c.tracers = otel.GetTracerProvider()
	}
	o := &observer{
		names:   &namer{custom: c.name},
		metrics: newMetrics(c.meters.Meter(ScopeName, metric.WithInstrumentationVersion(version()))),
		tracer:  c.tracers.Tracer(ScopeName, trace.WithInstrumentationVersion(version())),
		linker:  newLinker(),
	}
	return holdfast.AddObserver(holdfast.Observer{
		WaitStarted:       o.waitStarted,
		WaitEnded:         o.waitEnded,
		HoldStarted:       o.holdStarted,
		HoldEnded:         o.holdEnded,
		Labels:            o.labels,
		RenewalEnded:      o.renewalEnded,
		CampaignStarted:   func(e holdfast.LockEvent) { o.addCampaigns(e, 1) },
		CampaignEnded:     func(e holdfast.LockEvent) { o.addCampaigns(e, -1) },
		JobChecked:        o.jobChecked,
		JobWarned:         o.jobWarned,
		PrimaryChanged:    o.metrics.primaryChanged,
		ProtectionChanged: o.metrics.protectionChanged,
	})
}

// observer passes the events of a Locker on to metrics and spans.
type observer struct {
	names   *namer
	metrics *metrics
	tracer  trace.Tracer
	linker  *linker
}

// operation is a wait or a hold in progress.
type operation struct {
	series      *series
	span        trace.Span
	stopLinking func() // of a wait
}

// operationKey is the context key of an operation.
type operationKey struct{}

func operationFrom(ctx context.Context) *operation {
	op, _ := ctx.Value(operationKey{}).(*operation)
	return op
}

func (o *observer) seriesOf(ctx context.Context, e holdfast.LockEvent) *series {
	return o.metrics.seriesOf(ctx, o.names.name(e.Key, e.Job || e.Leader), kindOf(e))
}

func (o *observer) waitStarted(ctx context.Context, e holdfast.LockEvent) context.Context {
	op := &operation{series: o.seriesOf(ctx, e)}
	op.span = startSpan(ctx, o.tracer, "holdfast.wait", op.series, e)
	op.stopLinking = o.linker.follow(op.span, e)
	o.metrics.waitStarted(ctx, op.series)
	return context.WithValue(trace.ContextWithSpan(ctx, op.span), operationKey{}, op)
}

func (o *observer) waitEnded(ctx context.Context, e holdfast.WaitEnd) {
	op, outcome := operationFrom(ctx), waitOutcome(ctx, e)
	op.stopLinking()
	o.metrics.waitEnded(ctx, op.series, e, outcome)
	if e.Job && e.Err != nil && outcome != skipped { // JobChecked does not follow if the record could not be read
		o.metrics.states.recordJob(o.subjectOf(op.series.name, e.Key), holdfast.JobStatus{Key: e.Key}, time.Time{})
	}
	endWait(op.span, e, outcome)
}

func (o *observer) holdStarted(ctx context.Context, e holdfast.LockEvent) context.Context {
	op := &operation{series: o.seriesOf(ctx, e)}
	op.span = startSpan(ctx, o.tracer, "holdfast.hold", op.series, e)
	o.metrics.holdStarted(ctx, op.series)
	if e.Leader {
		o.metrics.states.addLeader(o.subjectOf(op.series.name, e.Key), leader{terms: 1})
	} else {
		// A leader's work gets no parent span: a term may last for weeks, and all of it would be one trace.
		ctx = trace.ContextWithSpan(ctx, op.span)
	}
	return context.WithValue(ctx, operationKey{}, op)
}

func (o *observer) holdEnded(ctx context.Context, e holdfast.HoldEnd) {
	op, outcome := operationFrom(ctx), holdOutcome(e)
	o.metrics.holdEnded(ctx, op.series, e, outcome)
	if e.Leader {
		o.metrics.states.addLeader(o.subjectOf(op.series.name, e.Key), leader{terms: -1})
	}
	endHold(op.span, e, outcome)
}

func (o *observer) labels(ctx context.Context) map[string]string {
	return traceLabels(operationFrom(ctx).span)
}

func (o *observer) renewalEnded(ctx context.Context, e holdfast.Renewal) {
	op := operationFrom(ctx)
	if e.Err != nil {
		addRenewalFailure(op.span, e)
		return
	}
	o.metrics.renewed(ctx, op.series, e)
}

func (o *observer) jobChecked(ctx context.Context, e holdfast.JobStatus) {
	o.metrics.states.recordJob(o.subjectOf(o.names.name(e.Key, true), e.Key), e, holdfast.TickFrom(ctx))
}

// jobWarned looks for the warning that a success in the future has made a call skip its job. Only that warning has the
// detail "recorded", and it comes before the call's JobChecked.
func (o *observer) jobWarned(e holdfast.JobWarning) {
	for _, detail := range e.Details {
		if success, isTime := detail.Value.Any().(time.Time); isTime && detail.Key == "recorded" {
			o.metrics.states.recordMisdated(o.subjectOf(o.names.name(e.Key, true), e.Key), e.Key, success)
		}
	}
}

func (o *observer) addCampaigns(e holdfast.LockEvent, n int64) {
	o.metrics.states.addLeader(o.subjectOf(o.names.name(e.Key, true), e.Key), leader{campaigns: n})
}

// subjectOf returns the subject of a job or an election. It has no key with [WithName], or if there are too many keys.
func (o *observer) subjectOf(name, key string) subject {
	if o.names.custom != nil {
		return subject{name: name}
	}
	return subject{name, o.metrics.states.keys.add(validText(key, maxKeyLength))}
}

// The values of the attribute holdfast.kind.
const (
	kindExclusive = "exclusive"
	kindShared    = "shared"
	kindLimit     = "limit"
	kindLeader    = "leader"
	kindJob       = "job"
)

func kindOf(e holdfast.LockEvent) string {
	switch {
	case e.Leader:
		return kindLeader
	case e.Job:
		return kindJob
	case e.Kind.Shared:
		return kindShared
	case e.Kind.Limit > 0:
		return kindLimit
	}
	return kindExclusive
}

// outcome is a value of the attribute holdfast.outcome.
type outcome string

const (
	acquired    outcome = "acquired"
	busy        outcome = "busy"
	skipped     outcome = "skipped"
	canceled    outcome = "canceled"
	deadlock    outcome = "deadlock"
	invalid     outcome = "invalid"
	released    outcome = "released"
	kept        outcome = "kept"
	lost        outcome = "lost"
	closed      outcome = "closed"
	unavailable outcome = "unavailable"
)

// replyOverdue is the time after which a healthy store would have replied.
const replyOverdue = 250 * time.Millisecond

// storeFailed reports whether a canceled call was waiting for a failing store. ErrUnavailable alone does not tell: a
// call also returns it if it is canceled before a healthy store can reply.
func storeFailed(e holdfast.WaitEnd) bool {
	retriedOrOverdue := e.Attempts > 1 || e.Duration >= replyOverdue
	return retriedOrOverdue && errors.Is(e.Err, holdfast.ErrUnavailable)
}

// beganAfterDeadline reports whether a call has failed because it had no time at all, which says nothing about the store.
// e.Attempts cannot tell: it is also 0 for a job that has spent its time on reading its record from a store that hangs.
func beganAfterDeadline(ctx context.Context, e holdfast.WaitEnd) bool {
	if !errors.Is(e.Err, context.DeadlineExceeded) {
		return false
	}
	deadline, ok := ctx.Deadline()
	return ok && !e.Start.Before(deadline)
}

func waitOutcome(ctx context.Context, e holdfast.WaitEnd) outcome {
	switch {
	case e.Err == nil:
		return acquired
	case errors.Is(e.Err, holdfast.ErrClosed):
		return closed
	case errors.Is(e.Err, context.Canceled) && !storeFailed(e), beganAfterDeadline(ctx, e):
		return canceled
	case errors.Is(e.Err, holdfast.ErrDeadlock):
		return deadlock
	case errors.Is(e.Err, holdfast.ErrInvalid):
		return invalid
	case errors.Is(e.Err, holdfast.ErrUnavailable):
		return unavailable
	case e.Job:
		return skipped
	}
	return busy
}

func holdOutcome(e holdfast.HoldEnd) outcome {
	switch {
	case e.Err == nil:
		return released
	case errors.Is(e.Err, holdfast.ErrLost):
		return lost
	case errors.Is(e.Err, holdfast.ErrClosed):
		return closed
	}
	return unavailable
}

// lossKind returns how the lock of a hold was lost, and whether it was.
func lossKind(e holdfast.HoldEnd) (holdfast.LossKind, bool) {
	loss, ok := errors.AsType[*holdfast.LostError](e.Err)
	if !ok {
		return 0, false
	}
	return loss.Kind(), true
}
