package link

import (
	"context"
	"errors"
	"slices"
	"sync/atomic"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/holdfast-go/holdfast/internal/bound"
	"github.com/holdfast-go/holdfast/internal/redis/clients"
	"github.com/holdfast-go/holdfast/internal/refusal"
	"github.com/holdfast-go/holdfast/internal/schedule"
)

// Sender sends commands of one priority. Its methods return when ctx ends, unless a hook ignores
// that; a command may then have run, or may yet run.
//
// A command whose connection fails is repeated as often as the client's options say, unless its
// method NoRetry forbids it.
type Sender struct {
	link    *Link
	lane    *lane
	urgent  bool
	direct  bool
	joining bool
	entry   atomic.Pointer[entry]
}

// entry is a Sender inside the hooks that the client had when it was made.
type entry struct {
	hooks  int
	client *redis.Client
}

// Process sends a command, and returns its error.
func (s *Sender) Process(ctx context.Context, cmd redis.Cmder) error {
	return s.enter().Process(ctx, cmd)
}

// ProcessAll sends commands in one round trip, and returns the first error. Each has its own.
func (s *Sender) ProcessAll(ctx context.Context, cmds []redis.Cmder) error {
	return clients.Send(ctx, s.enter(), false, cmds...)
}

// enter returns a client that has the user's hooks and sends through s.
func (s *Sender) enter() *redis.Client {
	hooks := len(s.link.hooks.List())
	if e := s.entry.Load(); e != nil && e.hooks == hooks && s.link.hooks.Readable() {
		return e.client
	}
	client := withHooks(s.link.client, divert{
		one: func(pool redis.ProcessHook) redis.ProcessHook {
			borrow := func(ctx context.Context, cmds []redis.Cmder) error { return pool(ctx, cmds[0]) }
			return func(ctx context.Context, cmd redis.Cmder) error { return s.repeat(ctx, []redis.Cmder{cmd}, borrow) }
		},
		many: func(pool redis.ProcessPipelineHook) redis.ProcessPipelineHook {
			return func(ctx context.Context, cmds []redis.Cmder) error { return s.repeat(ctx, cmds, pool) }
		},
	})
	s.entry.Store(&entry{hooks, client})
	return client
}

// repeat sends commands until they are answered, or may not be sent again.
func (s *Sender) repeat(ctx context.Context, cmds []redis.Cmder, pool redis.ProcessPipelineHook) error {
	o := s.link.client.Options()
	var before error
	for sends, dials := 0, 0; ; {
		err := s.try(ctx, cmds, pool, before == nil)
		if err == nil {
			return nil
		}
		var pause time.Duration
		unsent, _ := errors.AsType[*connectError](err)
		switch {
		case errors.Is(err, errAbandoned) && ctx.Err() != nil:
			return fail(cmds, &unanswered{ctx.Err(), before})
		case s.direct:
			return err
		case unsent != nil && unsent.inDial && repeatable(err):
			if s.link.hasMoved != nil {
				key := keyOf(cmds)
				s.link.onStall(key) // a server that has gone sends no redirect
				if s.link.hasMoved(key) {
					return err
				}
			}
			if dials++; dials >= o.DialerRetries {
				return err
			}
			pause = o.DialerRetryTimeout
			if o.DialerRetryBackoff != nil {
				pause = o.DialerRetryBackoff(dials - 1)
			}
		case !repeatable(err) || slices.ContainsFunc(cmds, redis.Cmder.NoRetry):
			return err
		case errors.Is(err, ErrSilent): // once, and a connection that works is waiting
		default:
			if sends++; sends > o.MaxRetries {
				return err
			}
			pause = schedule.Backoff(sends+1, o.MinRetryBackoff, o.MaxRetryBackoff)
		}
		if before = err; !bound.Sleep(ctx, pause) {
			return err
		}
		_ = fail(cmds, nil)
	}
}

// limitedError is the refusal of the client's Limiter.
type limitedError struct{ error }

func (e *limitedError) Unwrap() error { return e.error }

// try sends commands once, if the client's Limiter allows it. The Limiter is asked here, and not by
// go-redis, which would report a connection that was closed for a caller who gave up as a failure.
func (s *Sender) try(ctx context.Context, cmds []redis.Cmder, pool redis.ProcessPipelineHook, first bool) error {
	limiter := s.link.client.Options().Limiter
	if limiter == nil {
		return s.exchangeOrBorrow(ctx, cmds, pool, first)
	}
	if err := limiter.Allow(); err != nil {
		return fail(cmds, &limitedError{err})
	}
	err := s.exchangeOrBorrow(ctx, cmds, pool, first)
	switch {
	case errors.Is(err, errAbandoned):
		limiter.ReportResult(ctx.Err())
	case isNotAdmitted(err):
		limiter.ReportResult(nil)
	default:
		limiter.ReportResult(err)
	}
	return err
}

// repeatable reports whether another try may end otherwise within a moment.
func repeatable(err error) bool {
	if _, answered := refusal.Text(err); answered {
		return refusal.Passing(err) && !refusal.Has(err, "OOM") && !refusal.Has(err, "MISCONF") && !refusal.Has(err, "BUSY")
	}
	_, limited := errors.AsType[*limitedError](err)
	return !limited && !isNotAdmitted(err) && !refusal.IsFinal(err) && !errors.Is(err, redis.ErrClosed)
}

// unanswered is the error of a command whose context has ended. It tells what an earlier try has met,
// if there was one, because that says more.
type unanswered struct{ end, before error }

func (e *unanswered) Error() string    { return e.Unwrap().Error() }
func (e *unanswered) MayHaveRun() bool { return true }

func (e *unanswered) Unwrap() error {
	if e.before != nil {
		return e.before
	}
	return e.end
}

// fail gives err to all commands, and returns it.
func fail(cmds []redis.Cmder, err error) error {
	for _, cmd := range cmds {
		cmd.SetErr(err)
	}
	return err
}
