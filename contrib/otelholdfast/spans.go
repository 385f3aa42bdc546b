package otelholdfast

import (
	"context"
	"errors"

	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/codes"
	"go.opentelemetry.io/otel/trace"

	"github.com/holdfast-go/holdfast"
)

// Attributes of spans alone.
const (
	holderKey    = attribute.Key("holdfast.holder")
	attemptsKey  = attribute.Key("holdfast.attempts")
	leftKey      = attribute.Key("holdfast.lease.left")
	errorTypeKey = attribute.Key("error.type")
	messageKey   = attribute.Key("exception.message")
)

// maxTextLength bounds keys and error messages in spans.
const maxTextLength = 1024

func startSpan(ctx context.Context, tracer trace.Tracer, operation string, series *series, e holdfast.LockEvent) trace.Span {
	_, span := tracer.Start(ctx, operation+" "+series.name, trace.WithTimestamp(e.Start), trace.WithAttributes(
		keyKey.String(validText(e.Key, maxTextLength)), nameKey.String(series.name), kindKey.String(series.kind)))
	return span
}

// endWait ends the span of a wait. That somebody else has the lock is no error: it is what locks are for.
func endWait(span trace.Span, e holdfast.WaitEnd, o outcome) {
	span.SetAttributes(outcomeKey.String(string(o)), attemptsKey.Int(e.Attempts))
	if held, ok := errors.AsType[*holdfast.HeldError](e.Err); ok && held.Holder != "" && !held.Foreign {
		span.SetAttributes(holderKey.String(validText(held.Holder, maxTextLength)))
	}
	if o == unavailable || o == deadlock || o == invalid {
		setError(span, o, e.Err)
	}
	span.End(trace.WithTimestamp(e.Start.Add(e.Duration)))
}

func endHold(span trace.Span, e holdfast.HoldEnd, o outcome) {
	span.SetAttributes(outcomeKey.String(string(o)))
	if reason, ok := lossKind(e); ok {
		span.SetAttributes(reasonKey.String(reason.String()))
	}
	if e.Err != nil {
		setError(span, o, e.Err)
	}
	span.End(trace.WithTimestamp(e.Start.Add(e.Duration)))
}

func setError(span trace.Span, o outcome, err error) {
	span.SetAttributes(errorTypeKey.String(string(o)))
	span.SetStatus(codes.Error, validText(err.Error(), maxTextLength))
}

func addRenewalFailure(span trace.Span, e holdfast.Renewal) {
	span.AddEvent("holdfast.renewal.failed", trace.WithAttributes(
		messageKey.String(validText(e.Err.Error(), maxTextLength)), leftKey.Float64(e.Left.Seconds())))
}
