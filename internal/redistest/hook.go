package redistest

import (
	"context"
	"fmt"

	"github.com/redis/go-redis/v9"
)

// Hook is a hook of go-redis in one function. It is called with a single command or with those of a
// pipeline, and send passes them on.
type Hook func(cmds []redis.Cmder, send func() error) error

// EachCommand returns a hook that calls see with each command before it is sent.
func EachCommand(see func(redis.Cmder)) Hook {
	return func(cmds []redis.Cmder, send func() error) error {
		for _, cmd := range cmds {
			see(cmd)
		}
		return send()
	}
}

// WrapErrors returns a hook that decorates every error.
func WrapErrors() Hook {
	return func(_ []redis.Cmder, send func() error) error {
		if err := send(); err != nil {
			return fmt.Errorf("decorated: %w", err)
		}
		return nil
	}
}

// DialHook changes nothing.
func (Hook) DialHook(next redis.DialHook) redis.DialHook { return next }

// ProcessHook calls h with one command.
func (h Hook) ProcessHook(next redis.ProcessHook) redis.ProcessHook {
	return func(ctx context.Context, cmd redis.Cmder) error {
		return h([]redis.Cmder{cmd}, func() error { return next(ctx, cmd) })
	}
}

// ProcessPipelineHook calls h with those of a pipeline.
func (h Hook) ProcessPipelineHook(next redis.ProcessPipelineHook) redis.ProcessPipelineHook {
	return func(ctx context.Context, cmds []redis.Cmder) error {
		return h(cmds, func() error { return next(ctx, cmds) })
	}
}
