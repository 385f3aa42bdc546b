package main

import (
	"context"
	"log/slog"

	"github.com/holdfast-go/holdfast"
)

// This file picks lines from the library's log. It recognizes them by their documented attributes, and not by their
// words. The tests in log_test.go let the library write these lines, so they fail if an attribute is renamed.

// withReaderLog is the log of a Locker that takes no locks. It omits the line about a new primary: that counts only the
// Locker's own locks, and so would always say that none was lost.
func withReaderLog() holdfast.Option {
	return holdfast.WithLogger(slog.New(logFilter{slog.Default().Handler(), func(r slog.Record) bool {
		return !hasAttr(r, "kept") || !hasAttr(r, "lost")
	}}))
}

// withFailureLog is the log of run and lead. If a wait has got only errors for some seconds, it sends the latest one to
// failures, unless that channel is full. It discards all other lines, because the command reports those events itself.
func withFailureLog(failures chan<- error) holdfast.Option {
	return holdfast.WithLogger(slog.New(failureHandler{failures}))
}

// failureHandler is the [slog.Handler] of withFailureLog.
type failureHandler struct {
	failures chan<- error
}

func (failureHandler) Enabled(context.Context, slog.Level) bool { return true }

func (h failureHandler) Handle(_ context.Context, r slog.Record) error {
	value, _ := attrOf(r, "error")
	failure, failed := value.Any().(error)
	if failed && hasAttr(r, "for") {
		select {
		case h.failures <- failure:
		default:
		}
	}
	return nil
}

func (h failureHandler) WithAttrs([]slog.Attr) slog.Handler { return h }

func (h failureHandler) WithGroup(string) slog.Handler { return h }

func attrOf(r slog.Record, key string) (value slog.Value, ok bool) {
	for a := range r.Attrs {
		if a.Key == key {
			return a.Value, true
		}
	}
	return slog.Value{}, false
}

func hasAttr(r slog.Record, key string) bool {
	_, ok := attrOf(r, key)
	return ok
}

// logFilter is a [slog.Handler] that passes on only the records for which keep returns true.
type logFilter struct {
	next slog.Handler
	keep func(slog.Record) bool
}

func (f logFilter) Enabled(ctx context.Context, level slog.Level) bool {
	return f.next.Enabled(ctx, level)
}

func (f logFilter) Handle(ctx context.Context, r slog.Record) error {
	if !f.keep(r) {
		return nil
	}
	return f.next.Handle(ctx, r)
}

func (f logFilter) WithAttrs(attrs []slog.Attr) slog.Handler {
	return logFilter{f.next.WithAttrs(attrs), f.keep}
}

func (f logFilter) WithGroup(name string) slog.Handler {
	return logFilter{f.next.WithGroup(name), f.keep}
}
