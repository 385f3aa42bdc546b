package queue

import (
	"context"
	"errors"
	"time"

	"github.com/holdfast-go/holdfast/internal/bound"
	"github.com/holdfast-go/holdfast/internal/fault"
	"github.com/holdfast-go/holdfast/store"
)

// This file looks after the entries of the locks that this process holds.

const (
	watchAfter = 500 * time.Millisecond // a shorter hold costs no request

	minWatchPause = 50 * time.Millisecond // after a watch that has failed; it doubles
	maxWatchPause = 5 * time.Second
)

// heldLock is a lock that this process holds.
type heldLock struct {
	stopWatch func()
	described string // the description that its entry is known to have
}

// Granted arranges for the Locker to be told at once if the entry of l is deleted, from half a second on.
func (o *Operator) Granted(l store.Lease) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.stopped || o.held[l.Owner] != nil {
		return
	}
	ctx, cancel := context.WithCancel(context.Background())
	o.group.Add() // done when the watch ends, or will never begin
	timer := time.AfterFunc(watchAfter, func() {
		defer o.group.Done()
		o.watch(ctx, l)
	})
	o.held[l.Owner] = &heldLock{stopWatch: func() {
		cancel()
		if timer.Stop() {
			o.group.Done()
		}
	}}
}

// Releasing ends the watch of an owner's entry. Call it before the entry is deleted.
func (o *Operator) Releasing(owner string) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if held := o.held[owner]; held != nil {
		held.stopWatch()
		delete(o.held, owner)
	}
}

// StopWatching ends all watches, for [store.Drainer].
func (o *Operator) StopWatching() {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.stopped = true
	for _, held := range o.held {
		held.stopWatch()
	}
	clear(o.held)
}

// watch tells the Locker when the entry of l is gone. While it fails, the next renewal finds that out.
func (o *Operator) watch(ctx context.Context, l store.Lease) {
	for pause := minWatchPause; ctx.Err() == nil; {
		began := time.Now()
		err := o.backend.AwaitChange(ctx, l)
		lost, gone := errors.AsType[*store.LostError](err)
		switch {
		case gone && ctx.Err() == nil:
			o.notify(l.Owner, lost)
			return
		case err != nil && fault.IsFinal(err): // a renewal gets it too, and reports it
			o.Releasing(l.Owner)
			return
		case err == nil || time.Since(began) > maxWatchPause:
			pause = minWatchPause
		default:
			bound.Sleep(ctx, pause)
			pause = min(2*pause, maxWatchPause)
		}
	}
}

func (o *Operator) notify(owner string, lost *store.LostError) {
	o.Releasing(owner)
	if lost.Kind() == store.LossBroken {
		o.settings.Broken(owner)
	} else {
		o.settings.Doubt(owner)
	}
}

// Describe implements [store.Describer]. An entry has its description from the start, but not the time of a grant that came
// after a wait, nor the labels that observers add then.
func (o *Operator) Describe(ctx context.Context, all []store.Described) {
	for _, d := range all {
		o.mu.Lock()
		held := o.held[d.Owner]
		due := held != nil && held.described != d.Description
		o.mu.Unlock()
		if !due || ctx.Err() != nil {
			continue
		}
		written, _ := o.describe(ctx, d) // the Locker calls again after the next renewal
		if written {
			o.mu.Lock()
			held.described = d.Description
			o.mu.Unlock()
		}
	}
}

// describe writes d into its entry, and reports whether that has it now.
func (o *Operator) describe(ctx context.Context, d store.Described) (bool, error) {
	q, at, err := o.find(ctx, d.Lease, WithHolders)
	if err != nil || q[at].Opaque {
		return false, err
	}
	e := q[at]
	if e.Description == d.Description && !e.Since.IsZero() {
		return true, nil
	}
	e.Description, e.Since = d.Description, d.Since
	return o.backend.Rewrite(ctx, e)
}
