package storetest

// This file lists the calls that deadlines.go sweeps.

import (
	"context"
	"crypto/rand"
	"errors"
	"slices"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/fencing"
)

// callFunc makes a call on the scene's key, and releases what it has got.
type callFunc func(ctx context.Context, x *scene, opts []holdfast.Option) error

type sweptCall struct {
	name string
	run  callFunc

	// states has those in which the call differs from Acquire. keyReleased covers the most: a refusal, a wait and a grant.
	states []keyState

	// sweepsWait says that the call is also swept by WithWait.
	sweepsWait bool
}

var sweptCalls = []sweptCall{
	{name: "Acquire", run: callAcquire, states: []keyState{keyFree, keyHeld, keyAwaited, keyReleased}, sweepsWait: true},
	{name: "TryAcquire", run: callTryAcquire, states: []keyState{keyFree, keyHeld}},
	{name: "Do", run: callDo(), states: []keyState{keyAwaited, keyReleased}},
	{name: "WithFencing", run: callDo(holdfast.WithFencing()), states: []keyState{keyReleased}},
	{name: "Source", run: callDo(holdfast.WithFencing(clockSource{})), states: []keyState{keyFree}},
	{name: "WithLimit", run: callDo(holdfast.WithLimit(2)), states: []keyState{keyAwaited, keyReleased}, sweepsWait: true},
	{name: "Shared", run: callDo(holdfast.Shared()), states: []keyState{keyReleased}},
	{name: "WithoutQueue", run: callDo(holdfast.WithoutQueue()), states: []keyState{keyAwaited, keyReleased}},
	{name: "WithoutCancel", run: callDo(holdfast.WithoutCancel()), states: []keyState{keyReleased}},
	{name: "ForTick", run: callForTick, states: []keyState{keyFree, keyHeld}},
	{name: "nested", run: callNested, states: []keyState{keyHeld}},
	{name: "AcquireAll", run: callAcquireAll, states: []keyState{keyFree, keyHeld}, sweepsWait: true},
	{name: "TryAcquireAll", run: callTryAcquireAll, states: []keyState{keyHeld}},
	{name: "DoAll", run: callDoAll, states: []keyState{keyReleased}},
	{name: "Lead", run: callLead, states: []keyState{keyHeld, keyReleased}},
	{name: "Leaders", run: callLeaders, states: []keyState{keyReleased}},
	{name: "Fill", run: callFill, states: []keyState{keyHeld, keyReleased}, sweepsWait: true},
	{name: "Extend", run: callExtend, states: []keyState{keyFree}},
	{name: "Share", run: callShare, states: []keyState{keyFree}},
	{name: "Attach", run: callAttach, states: []keyState{keyFree}},
	{name: "ReleaseHolder", run: callReleaseHolder, states: []keyState{keyFree}},
	{name: "Shutdown", run: callShutdown, states: []keyState{keyFree}},
}

// noHold is for calls whose work is interrupted. Otherwise a kept key would look like one that the call has left.
var noHold = holdfast.WithHoldAfterCancel(0)

func noWork(context.Context) error { return nil }

// clockSource is a [fencing.Source] that observes its context.
type clockSource struct{}

func (clockSource) Next(ctx context.Context, _ string) (fencing.Token, error) {
	return fencing.Token(time.Now().UnixMicro()), ctx.Err()
}

// released releases the result of an acquisition that has succeeded.
func released(k interface{ Release() error }, err error) error {
	if err != nil {
		return err
	}
	return k.Release()
}

func callAcquire(ctx context.Context, x *scene, opts []holdfast.Option) error {
	return released(x.l.Acquire(ctx, x.key, opts...))
}

func callTryAcquire(ctx context.Context, x *scene, opts []holdfast.Option) error {
	return released(x.l.TryAcquire(ctx, x.key, opts...))
}

func callDo(own ...holdfast.Option) callFunc {
	return func(ctx context.Context, x *scene, opts []holdfast.Option) error {
		return x.l.Do(ctx, x.key, noWork, slices.Concat(own, opts)...)
	}
}

func callForTick(ctx context.Context, x *scene, opts []holdfast.Option) error {
	return callDo(holdfast.ForTick(time.Now().Truncate(time.Millisecond)))(ctx, x, opts)
}

// callNested waits under a lock that it has entered twice. The caller's cancellation reaches that wait at once.
func callNested(ctx context.Context, x *scene, opts []holdfast.Option) error {
	outer := x.keys()[0]
	wait := func(ctx context.Context) error { return x.l.Do(ctx, x.key, noWork, opts...) }
	ofOuter := []holdfast.Option{holdfast.Reentrant(), holdfast.WithCancelDelay(0), noHold}
	reenter := func(ctx context.Context) error { return x.l.Do(ctx, outer, wait, ofOuter...) }
	return x.l.Do(ctx, outer, reenter, ofOuter...)
}

func callAcquireAll(ctx context.Context, x *scene, opts []holdfast.Option) error {
	return released(x.l.AcquireAll(ctx, x.keys(), opts...))
}

func callTryAcquireAll(ctx context.Context, x *scene, opts []holdfast.Option) error {
	return released(x.l.TryAcquireAll(ctx, x.keys(), opts...))
}

func callDoAll(ctx context.Context, x *scene, opts []holdfast.Option) error {
	return x.l.DoAll(ctx, x.keys(), noWork, opts...)
}

func callLead(ctx context.Context, x *scene, opts []holdfast.Option) error {
	return x.l.Lead(ctx, x.key, noWork, append(opts, noHold)...)
}

func callLeaders(ctx context.Context, x *scene, _ []holdfast.Option) error {
	for _, err := range x.l.Leaders(ctx, x.key) {
		if err != nil && !errors.Is(err, holdfast.ErrNotHeld) {
			return err
		}
		x.blocks.Store(true)
	}
	return nil
}

func callFill(ctx context.Context, x *scene, opts []holdfast.Option) error {
	miss := func(context.Context) (int, bool, error) { return 0, false, nil }
	compute := func(context.Context) (int, error) { return 1, nil }
	_, err := holdfast.Fill(ctx, x.l, x.key, miss, compute, opts...)
	return err
}

// whileHolding calls fn with a lock of l whose acquisition is not swept, and releases that afterwards.
func (x *scene) whileHolding(l *holdfast.Locker, fn func(*holdfast.Lock) error) error {
	k, err := l.Acquire(x.t.Context(), x.key, noHold)
	if err != nil {
		return err
	}
	defer k.Release()
	return fn(k)
}

func callExtend(ctx context.Context, x *scene, _ []holdfast.Option) error {
	return x.whileHolding(x.l, func(k *holdfast.Lock) error { return k.Extend(ctx, 20*time.Second) })
}

func callShare(ctx context.Context, x *scene, _ []holdfast.Option) error {
	return x.whileHolding(x.l, func(k *holdfast.Lock) error { return k.Share(ctx) })
}

// callAttach retries an Attach that has failed, which must have left the lock detached.
func callAttach(ctx context.Context, x *scene, _ []holdfast.Option) error {
	return x.whileHolding(x.other, func(k *holdfast.Lock) error {
		err := k.Detach()
		if err != nil {
			return err
		}
		first := released(x.l.Attach(ctx, x.key, k.Owner()))
		for err = first; err != nil && x.t.Context().Err() == nil; time.Sleep(sweptTrip) {
			err = released(x.l.Attach(x.t.Context(), x.key, k.Owner()))
		}
		return first
	})
}

// callReleaseHolder reserves a new name, and then retries. The retry hangs if the first call has failed, and has kept
// the lock of the name all the same.
func callReleaseHolder(ctx context.Context, x *scene, _ []holdfast.Option) error {
	name, l := rand.Text(), x.open()
	_, first := l.ReleaseHolder(ctx, name)
	_, err := l.ReleaseHolder(x.t.Context(), name)
	assert.NoError(x.t, err, "the retry")

	// Close frees the name, but may outlast the step: it repeats the release of an abandoned attempt after a second.
	go l.Close() // It ends by the cleanup of open, which also calls Close.
	return first
}

// callShutdown waits for a holder that works until its context is canceled.
func callShutdown(ctx context.Context, x *scene, _ []holdfast.Option) error {
	l := x.open()
	return x.whileHolding(l, func(k *holdfast.Lock) error {
		context.AfterFunc(k.Context(), func() { _ = k.Release() })
		x.blocks.Store(true)
		return l.Shutdown(ctx)
	})
}
