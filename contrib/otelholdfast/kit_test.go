package otelholdfast_test

import (
	"context"
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"
	"go.opentelemetry.io/otel/attribute"
	sdkmetric "go.opentelemetry.io/otel/sdk/metric"
	"go.opentelemetry.io/otel/sdk/metric/metricdata"
	sdktrace "go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/sdk/trace/tracetest"
	"go.opentelemetry.io/otel/trace"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/contrib/otelholdfast"
	"github.com/holdfast-go/holdfast/holdfasttest"
)

var quiet = holdfast.WithLogger(slog.New(slog.DiscardHandler))

// telemetry records what one process reports.
type telemetry struct {
	t        *testing.T
	reader   *sdkmetric.ManualReader
	recorder *tracetest.SpanRecorder
	meters   *sdkmetric.MeterProvider
	tracers  *sdktrace.TracerProvider
	option   holdfast.Option
}

func newTelemetry(t *testing.T, opts ...otelholdfast.Option) *telemetry {
	m := &telemetry{t: t, reader: sdkmetric.NewManualReader(), recorder: tracetest.NewSpanRecorder()}
	m.tracers = sdktrace.NewTracerProvider(sdktrace.WithSpanProcessor(m.recorder))
	m.meters = sdkmetric.NewMeterProvider(sdkmetric.WithReader(m.reader))
	m.option = otelholdfast.Instrument(append(opts, otelholdfast.WithMeterProvider(m.meters), otelholdfast.WithTracerProvider(m.tracers))...)
	return m
}

// service is one instrumented Locker on a store in memory.
type service struct {
	*telemetry
	*holdfast.Locker
	server *holdfasttest.Server
}

// inBubble runs fn in virtual time.
func inBubble(t *testing.T, fn func(t *testing.T, s service), opts ...otelholdfast.Option) {
	synctest.Test(t, func(t *testing.T) { fn(t, newService(t, new(holdfasttest.Server), opts...)) })
}

func newService(t *testing.T, server *holdfasttest.Server, opts ...otelholdfast.Option) service {
	m := newTelemetry(t, opts...)
	l := server.Locker(m.option, quiet)
	t.Cleanup(func() { _ = l.Close() })
	return service{m, l, server}
}

func (s service) hold(ctx context.Context, key string, opts ...holdfast.Option) *holdfast.Lock {
	s.t.Helper()
	k, err := s.Acquire(ctx, key, opts...)
	require.NoError(s.t, err)
	return k
}

// request starts the span of a caller.
func (m *telemetry) request() (context.Context, trace.Span) {
	return m.tracers.Tracer("test").Start(context.Background(), "request")
}

func (m *telemetry) spans(name string) (found []sdktrace.ReadOnlySpan) {
	for _, span := range m.recorder.Ended() {
		if span.Name() == name {
			found = append(found, span)
		}
	}
	return found
}

func (m *telemetry) span(name string) sdktrace.ReadOnlySpan {
	m.t.Helper()
	found := m.spans(name)
	require.Len(m.t, found, 1, name)
	return found[0]
}

func attributeOf(span sdktrace.ReadOnlySpan, key attribute.Key) string {
	set := attribute.NewSet(span.Attributes()...)
	value, _ := set.Value(key)
	return value.AsString()
}

// values returns the points of a metric by the values of their attributes, which are sorted by key: key, kind, name,
// outcome or reason, and the server's address and port. The value of a histogram is its sum.
func (m *telemetry) values(name string) map[string]float64 {
	m.t.Helper()
	var all metricdata.ResourceMetrics
	require.NoError(m.t, m.reader.Collect(context.Background(), &all))
	values := map[string]float64{}
	for _, scope := range all.ScopeMetrics {
		for _, metric := range scope.Metrics {
			if metric.Name == name {
				addPoints(values, metric.Data)
			}
		}
	}
	return values
}

func addPoints(values map[string]float64, data metricdata.Aggregation) {
	switch data := data.(type) {
	case metricdata.Sum[int64]:
		for _, p := range data.DataPoints {
			values[joinValues(p.Attributes)] = float64(p.Value)
		}
	case metricdata.Gauge[float64]:
		for _, p := range data.DataPoints {
			values[joinValues(p.Attributes)] = p.Value
		}
	case metricdata.Histogram[float64]:
		for _, p := range data.DataPoints {
			values[joinValues(p.Attributes)] = p.Sum
		}
	default:
		panic(fmt.Sprintf("unexpected %T", data))
	}
}

func joinValues(set attribute.Set) string {
	var values []string
	for _, kv := range set.ToSlice() {
		values = append(values, kv.Value.String())
	}
	return strings.Join(values, " ")
}
