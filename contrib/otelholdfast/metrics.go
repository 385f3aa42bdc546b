package otelholdfast

import (
	"context"
	"errors"
	"net"
	"strconv"
	"sync"

	"go.opentelemetry.io/otel"
	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/metric"

	"github.com/holdfast-go/holdfast"
)

// metrics are the instruments.
type metrics struct {
	waiting, held        metric.Int64UpDownCounter
	losses               metric.Int64Counter
	waits, holds         metric.Float64Histogram
	leaseLeft, shareLeft metric.Float64Histogram
	states               *states

	primaryChanges, primaryLocks metric.Int64Counter
	unprotected                  metric.Int64UpDownCounter

	series sync.Map // seriesID to *series
}

func newMetrics(meter metric.Meter) *metrics {
	var errs []error
	gauge := func(name, unit, description string) metric.Int64UpDownCounter {
		instrument, err := meter.Int64UpDownCounter(name, metric.WithUnit(unit), metric.WithDescription(description))
		errs = append(errs, err)
		return instrument
	}
	counter := func(name, unit, description string) metric.Int64Counter {
		instrument, err := meter.Int64Counter(name, metric.WithUnit(unit), metric.WithDescription(description))
		errs = append(errs, err)
		return instrument
	}
	histogram := func(name, unit, description string, bounds []float64) metric.Float64Histogram {
		instrument, err := meter.Float64Histogram(name, metric.WithUnit(unit), metric.WithDescription(description),
			metric.WithExplicitBucketBoundaries(bounds...))
		errs = append(errs, err)
		return instrument
	}
	durations := []float64{0.001, 0.005, 0.01, 0.05, 0.1, 0.25, 0.5, 1, 2.5, 5, 10, 30, 60, 300, 600}
	m := &metrics{
		states:  statesOf(meter),
		waiting: gauge("holdfast.lock.waiting", "{call}", "Calls that are waiting for a lock."),
		held:    gauge("holdfast.lock.held", "{lock}", "Locks that this process holds."),
		waits:   histogram("holdfast.lock.wait.duration", "s", "Duration of the calls that acquire a lock.", durations),
		holds:   histogram("holdfast.lock.hold.duration", "s", "Time from the grant of a lock to its release or loss.", durations),
		leaseLeft: histogram("holdfast.lease.left", "s", "Validity that was left when a renewal was confirmed.",
			[]float64{0.1, 0.25, 0.5, 1, 2.5, 5, 10, 15, 30, 60}),
		shareLeft: histogram("holdfast.lease.left_share", "{ttl}", "Validity that was left when a renewal was confirmed, as a share of the TTL.",
			[]float64{0.05, 0.1, 0.2, 0.3, 0.4, 0.5, 0.75}),
		losses:         counter("holdfast.lock.losses", "{loss}", "Locks that ended without their holder's doing."),
		primaryChanges: counter("holdfast.primary.changes", "{change}", "New Redis primaries that a Locker found, after a failover or a restart."),
		primaryLocks:   counter("holdfast.primary.locks", "{lock}", "Locks that were kept or lost when Redis got a new primary."),
		unprotected:    gauge("holdfast.unprotected", "{locker}", "Lockers whose locks a failover or an eviction could give two holders."),
	}
	if err := errors.Join(errs...); err != nil {
		otel.Handle(err)
	}
	return m
}

type seriesID struct{ name, kind string }

// series holds the attributes that all measurements of one name and kind share.
type series struct {
	seriesID
	attributes metric.MeasurementOption
}

func (s *series) with(extra attribute.KeyValue) metric.MeasurementOption {
	return metric.WithAttributeSet(attribute.NewSet(nameKey.String(s.name), kindKey.String(s.kind), extra))
}

// seriesOf returns a series. A new one begins with zeros: Prometheus does not see the first increase of a
// counter that begins at 1.
func (m *metrics) seriesOf(ctx context.Context, name, kind string) *series {
	id := seriesID{name, kind}
	found, ok := m.series.Load(id)
	if !ok {
		s := &series{id, metric.WithAttributeSet(attribute.NewSet(nameKey.String(name), kindKey.String(kind)))}
		for _, reason := range lossKinds {
			m.losses.Add(ctx, 0, s.with(reasonKey.String(reason.String())))
		}
		m.held.Add(ctx, 0, s.attributes)
		found, _ = m.series.LoadOrStore(id, s)
	}
	return found.(*series)
}

var lossKinds = []holdfast.LossKind{
	holdfast.LossExpired, holdfast.LossGone, holdfast.LossTaken, holdfast.LossMaxHold, holdfast.LossBroken, holdfast.LossOther,
}

func (m *metrics) waitStarted(ctx context.Context, s *series) { m.waiting.Add(ctx, 1, s.attributes) }

func (m *metrics) waitEnded(ctx context.Context, s *series, e holdfast.WaitEnd, o outcome) {
	m.waiting.Add(ctx, -1, s.attributes)
	m.waits.Record(ctx, e.Duration.Seconds(), s.with(outcomeKey.String(string(o))))
}

func (m *metrics) holdStarted(ctx context.Context, s *series) { m.held.Add(ctx, 1, s.attributes) }

func (m *metrics) holdEnded(ctx context.Context, s *series, e holdfast.HoldEnd, o outcome) {
	m.held.Add(ctx, -1, s.attributes)
	m.holds.Record(ctx, e.Duration.Seconds(), s.with(outcomeKey.String(string(o))))
	if reason, ok := lossKind(e); ok {
		m.losses.Add(ctx, 1, s.with(reasonKey.String(reason.String())))
	}
}

func (m *metrics) renewed(ctx context.Context, s *series, e holdfast.Renewal) {
	if e.Capped {
		return
	}
	m.leaseLeft.Record(ctx, e.Left.Seconds(), s.attributes)
	m.shareLeft.Record(ctx, e.Left.Seconds()/e.TTL.Seconds(), s.attributes)
}

func (m *metrics) primaryChanged(e holdfast.PrimaryChange) {
	ctx, server := context.Background(), metric.WithAttributes(serverAttributes(e.Server)...)
	m.primaryChanges.Add(ctx, 1, server)
	m.primaryLocks.Add(ctx, int64(e.Kept), server, metric.WithAttributes(outcomeKey.String(string(kept))))
	m.primaryLocks.Add(ctx, int64(e.Lost), server, metric.WithAttributes(outcomeKey.String(string(lost))))
}

func (m *metrics) protectionChanged(e holdfast.ProtectionChange) {
	change := int64(-1)
	if e.Off {
		change = 1
	}
	m.unprotected.Add(context.Background(), change, metric.WithAttributes(attribute.String("holdfast.cause", e.Cause)))
}

// serverAttributes splits an address into host and port. Any other, such as the path of a Unix socket, stays whole.
func serverAttributes(addr string) []attribute.KeyValue {
	host, portText, splitErr := net.SplitHostPort(addr)
	port, portErr := strconv.Atoi(portText)
	if splitErr != nil || portErr != nil {
		return []attribute.KeyValue{serverAddressKey.String(validText(addr, maxAddressLength))}
	}
	return []attribute.KeyValue{serverAddressKey.String(validText(host, maxAddressLength)), serverPortKey.Int(port)}
}

// maxAddressLength is enough for any DNS name.
const maxAddressLength = 255
