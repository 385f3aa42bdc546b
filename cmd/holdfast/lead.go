package main

import (
	"context"

	"github.com/holdfast-go/holdfast"
)

// lead is the command of that name.
func lead(ctx context.Context, i *invocation) error { return i.withRunner(ctx, (*runner).lead) }

func (r *runner) lead(ctx context.Context) error {
	standing, stop := context.WithCancel(ctx)
	defer stop()
	var last error
	err := r.locker.Lead(standing, r.i.operands[0], func(held context.Context) error {
		s, status := r.supervise(held, holdfast.LockFrom(held))
		switch {
		case s == nil:
		case !runsAgain(s, status):
			last = status
			stop()
		case !s.Lost:
			r.i.warnf("the command has ended with exit status %d; standing for election again after a pause", exitCode(status))
		}
		return status
	}, holdfast.WithAnnounce(r.i.announce))
	if standing.Err() != nil && ctx.Err() == nil {
		return last
	}
	return err
}
