package main

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"time"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/cmd/holdfast/internal/child"
	"github.com/holdfast-go/holdfast/cmd/holdfast/internal/display"
)

// runCommand is the command run.
func runCommand(ctx context.Context, i *invocation) error {
	do := (*runner).runOnce
	if i.scheduled != nil {
		do = (*runner).runTick
	}
	err := i.withRunner(ctx, do)
	if errors.Is(err, holdfast.ErrNotAcquired) {
		return &exitError{code: i.conflict, err: err}
	}
	return err
}

// runOnce runs the command under the locks of all keys.
func (r *runner) runOnce(ctx context.Context) error {
	all, err := r.locker.AcquireAll(ctx, r.i.operands)
	if err != nil {
		return err
	}
	var locks []*holdfast.Lock
	for _, key := range r.i.operands {
		locks = append(locks, all.Lock(key))
	}
	_, status := r.supervise(all.Context(), locks...)
	return r.i.afterRelease(status, all.Release())
}

// runTick runs the command if its tick is due.
func (r *runner) runTick(ctx context.Context) error {
	var s *child.Supervisor
	var status error
	err := r.locker.Do(ctx, r.i.operands[0], func(held context.Context) error {
		lock := holdfast.LockFrom(held)
		if s, status = r.supervise(held, lock); status != nil { // there is nothing to record
			status = r.i.afterRelease(status, lock.Release())
		}
		return status
	}, r.i.scheduled)
	switch {
	case status != nil:
		return status
	case s == nil:
		return err
	}
	return r.i.afterRelease(nil, err)
}

// afterRelease tells what has failed after the command, and returns what becomes of its exit status.
func (i *invocation) afterRelease(status, failed error) error {
	lossIsReported := errors.Is(status, errStoppedByLoss) || errors.Is(status, holdfast.ErrLost)
	switch {
	case failed == nil, lossIsReported:
	case errors.Is(failed, holdfast.ErrLost):
		i.warnf("%s (the loss was noticed only after the command had ended: the command may have overlapped with another holder, so check its results)", message(failed))
		return &exitError{code: exitLost}
	case i.scheduled != nil: // the text says whether it was the record or the release
		i.warnf("%s", message(failed))
	default:
		i.warnf("the lock could not be released, so others must wait until its TTL expires: %s", message(failed))
	}
	return status
}

// warnOfTick prints a warning about a tick, also with --quiet: it reports a run that did not happen.
// The exception is a call far from any planned time, which may be a retry.
func (i *invocation) warnOfTick(w holdfast.JobWarning) {
	if w.OffSchedule && i.quiet {
		return
	}
	var details []string
	for _, a := range append([]slog.Attr{slog.String("key", w.Key), slog.Time("tick", w.Tick)}, w.Details...) {
		value := display.QuoteWord(a.Value.String())
		if a.Value.Kind() == slog.KindTime {
			value = a.Value.Time().UTC().Format(time.RFC3339Nano)
		}
		details = append(details, a.Key+"="+value)
	}
	i.warnf("%s (%s)", w.Text, strings.Join(details, " "))
}
