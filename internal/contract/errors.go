package contract

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/holdfast-go/holdfast/store"
)

// MoreInformative returns the later of two errors, unless it only says that a limit of ours has ended the try.
// "Connection refused" tells more than that.
func MoreInformative(earlier, later error) error {
	if _, unanswered := errors.AsType[*NoAnswerError](later); earlier != nil && (unanswered || IsContextEnd(later)) {
		return earlier
	}
	return later
}

// IsContextEnd reports whether err says no more than that a context has ended.
func IsContextEnd(err error) bool {
	for _, end := range []error{context.DeadlineExceeded, context.Canceled} {
		if errors.Is(err, end) && err.Error() == end.Error() {
			return true
		}
	}
	return false
}

// NoAnswerError says that a limit of ours has ended a call. It is nobody's context error.
type NoAnswerError struct{ Limit time.Duration }

func (e *NoAnswerError) Error() string {
	return fmt.Sprintf("no answer within %v", e.Limit.Round(time.Millisecond))
}

// Timeout marks the error as package net does.
func (e *NoAnswerError) Timeout() bool { return true }

// ErrLogged is in the chain of a failure that the store has explained in the log.
var ErrLogged = errors.New("see the log")

// Invalid returns an error that matches [store.ErrInvalid], without repeating its text.
func Invalid(format string, args ...any) error { return &invalidError{fmt.Sprintf(format, args...)} }

type invalidError struct{ text string }

func (e *invalidError) Error() string { return "holdfast: " + e.text }
func (e *invalidError) Unwrap() error { return store.ErrInvalid }
