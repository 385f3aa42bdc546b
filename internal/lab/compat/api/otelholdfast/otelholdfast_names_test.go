// Package api uses all that package otelholdfast exports.
package api

import (
	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/contrib/otelholdfast"
	"go.opentelemetry.io/otel/metric"
	"go.opentelemetry.io/otel/trace"
)

// Functions.
var (
	_ func(opts ...otelholdfast.Option) holdfast.Option       = otelholdfast.Instrument
	_ func(provider metric.MeterProvider) otelholdfast.Option = otelholdfast.WithMeterProvider
	_ func(name func(key string) string) otelholdfast.Option  = otelholdfast.WithName
	_ func(provider trace.TracerProvider) otelholdfast.Option = otelholdfast.WithTracerProvider
)

// Constants without a type, which a program may use for its own types.
const (
	_ ownString = otelholdfast.ScopeName
)

// otelholdfast.Option.
var _ otelholdfast.Option

type ownString string
