// Package gated lets a lock learn that a fencing.Gate has seen a newer token. The context of the Gate's work cannot tell
// that once its caller has canceled it, and work under a lock outlasts its caller.
package gated

import "context"

type key struct{}

// With returns ctx with a value that [Overtaken] finds, and the function that cancels that value. The Gate calls the
// function with the reason when it has seen a newer token, and with nil when the work has returned.
func With(ctx context.Context) (context.Context, context.CancelCauseFunc) {
	outer := Overtaken(ctx)
	if outer == nil {
		outer = context.Background()
	}
	overtaken, cancel := context.WithCancelCause(outer)
	return context.WithValue(ctx, key{}, overtaken), cancel
}

// Overtaken returns a context that is canceled when any Gate around ctx has seen a newer token, or the work of the
// innermost one has returned. Its cause tells which. The result is nil outside a Gate.
func Overtaken(ctx context.Context) context.Context {
	overtaken, _ := ctx.Value(key{}).(context.Context)
	return overtaken
}
