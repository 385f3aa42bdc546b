package fleet

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/internal/lab/proof/simulation/judge"
	"github.com/holdfast-go/holdfast/internal/lab/proof/simulation/world"
)

// round is one acquisition of a Habit, the work under its locks, and their release.
type round struct {
	Habit
	p    *Process
	d    world.Dice
	stop context.Context // It is canceled when the work is to be cut short.

	wait, length time.Duration
	outer        *holdfast.Lock // It is nil unless the round is nested.

	locks []*holdfast.Lock // The context of each is canceled with that of the one before.
	holds []*judge.Hold    // A lock that stands on the grant of an outer one has no hold.
}

// Run is the Task of the habit.
func (b Habit) Run(ctx context.Context, p *Process, d world.Dice) {
	length := world.Pick(d, b.Lengths...)
	r := round{Habit: b, p: p, d: d, stop: ctx, wait: world.Pick(d, b.Waits...), length: d.Between(length/2, length)}
	r.ttl = cmp.Or(r.ttl, p.fleet.TTL)
	r.run(context.Background())
}

func (r *round) run(parent context.Context) {
	ctx, cancel := context.WithCancel(parent)
	defer cancel()
	r.acquire(ctx, cancel)
	if len(r.locks) == 0 {
		return
	}
	if r.ending == dies && r.stop.Err() == nil {
		r.p.kill()
	}
	r.work()
	if r.ending == interrupts {
		cancel()
	}
	for _, h := range r.holds {
		r.p.end(h)

		// Its key is in use until giveUp has come to it, and has returned.
		h.KeptUntil = time.Now().Add(time.Duration(len(r.locks)) * callLimit)
	}
	for _, k := range slices.Backward(r.locks) {
		r.giveUp(k)
	}
}

func (r *round) acquire(ctx context.Context, cancel func()) {
	key, opts := world.Pick(r.d, r.Keys...), r.options()
	if r.ending == detaches && r.attach(ctx, key, opts) {
		return
	}
	switch {
	case r.cancels:
		defer time.AfterFunc(r.wait, cancel).Stop()
	case r.wait != judge.Forever:
		opts = append(opts, holdfast.WithWait(r.wait))
	}
	if r.permits != nil {
		r.acquireWithPermits(ctx, key, opts)
		return
	}
	keys := r.drawKeys(key)
	if len(keys) > 1 {
		r.acquireAll(ctx, keys, opts)
		return
	}
	call := r.ask(key)
	acquire := r.p.locker.Acquire
	if r.wait == 0 && !r.cancels {
		acquire = r.p.locker.TryAcquire
	}
	k, err := acquire(ctx, key, opts...)
	call.Plain = r.p.IsServing() && (r.outer == nil || r.outer.Err() == nil)
	r.returned(call, k, err)
}

// drawKeys returns the sorted keys of a call, of which key is one.
func (r *round) drawKeys(key string) []string {
	keys := []string{key}
	if r.several {
		keys = append(keys, secondKey)
	}
	for range r.mostKeys - 1 {
		keys = append(keys, world.Pick(r.d, r.Keys...))
	}
	slices.Sort(keys)
	return slices.Compact(keys)
}

func (r *round) acquireAll(ctx context.Context, keys []string, opts []holdfast.Option) {
	calls := make([]*judge.Call, len(keys))
	for i, key := range keys {
		calls[i] = r.ask(key)
	}
	r.acquireTogether(ctx, calls, keys, opts)
}

// acquireTogether calls AcquireAll. calls has one for each of its locks, in the order in which it takes them.
func (r *round) acquireTogether(ctx context.Context, calls []*judge.Call, keys []string, opts []holdfast.Option) {
	for _, call := range calls {
		call.Partial = true
	}

	// Only the last of the calls is judged by its length.
	last := calls[len(calls)-1]
	for _, earlier := range calls[:len(calls)-1] {
		earlier.Limit = 0
	}
	if last.Limit > 0 {
		// The first attempt for a key gets half a second, and so do the releases after a failure.
		last.Limit += sec
	}
	if r.wait == 0 {
		// Each key gets an attempt of its own.
		last.Limit += time.Duration(len(calls)-1) * callLimit
	}
	all, err := r.p.locker.AcquireAll(ctx, keys, opts...)
	for _, call := range calls {
		r.returned(call, all.Lock(call.Key), err)
	}
}

// attach tries the owner that was detached last, even if it has been attached since. It reports whether that has worked.
func (r *round) attach(ctx context.Context, key string, opts []holdfast.Option) bool {
	detached := r.p.fleet.detached[key]
	if detached == nil {
		return false
	}

	// Attach may have to shorten the lease, which takes a second request.
	call := r.p.ask(&judge.Call{Key: key, Share: r.Share, Limit: 2 * callLimit, Attaches: true})
	k, err := r.p.locker.Attach(ctx, key, detached.Lock.Owner(), opts...)
	r.returned(call, k, err)
	if err == nil {
		detached.KeptUntil = time.Now()
	}
	return err == nil
}

// ask begins a call. Its limit is what WithWait documents.
func (r *round) ask(key string) *judge.Call {
	call := &judge.Call{Key: key, Share: r.Share, Wait: r.wait}
	switch r.wait {
	case judge.Forever:
	case 0:
		call.Limit = callLimit
	default:
		call.Limit = r.wait + 100*ms
		if r.outer != nil {
			call.Limit = r.wait + 125*ms
		}
	}
	return r.p.ask(call)
}

func (r *round) returned(call *judge.Call, k *holdfast.Lock, err error) {
	r.p.fleet.judge.Returned(call, err)
	if err != nil {
		return
	}
	r.locks = append(r.locks, k)
	isReentry := r.outer != nil && slices.ContainsFunc(r.p.fleet.judge.Holds(k.Key()), func(h *judge.Hold) bool { return h.Lock.Owner() == k.Owner() })
	if isReentry {
		return
	}
	h := &judge.Hold{Lock: k, TTL: r.ttl, MinHold: r.minHold, Fixed: r.fixed, Unqueued: r.unqueued}
	r.p.begin(call, h)
	r.holds = append(r.holds, h)
	context.AfterFunc(k.Context(), h.BeginMargin)
}

func (r *round) work() {
	last := r.locks[len(r.locks)-1]
	if r.nests && r.outer == nil && r.stop.Err() == nil {
		inner := round{Habit: r.Habit, p: r.p, d: r.d, stop: r.stop, outer: last, wait: r.wait, length: min(r.length, 300*ms)}

		// A cycle of waits has to end, also where no deadlock is detected.
		const longestWait = 10 * sec
		if inner.wait == judge.Forever || inner.wait > longestWait {
			inner.wait = longestWait
		}
		inner.run(last.Context())
		for _, h := range r.holds {
			for _, innerHold := range inner.holds {
				h.NoteInner(innerHold)
			}
		}
	}
	end := time.Now().Add(r.length)
	for work(r.stop, last, min(time.Until(end), cmp.Or(r.extendEvery, r.length))) && time.Now().Before(end) {
		for _, h := range r.holds {
			r.extend(h, world.Pick(r.d, r.extensions...))
		}
	}
	if last.Err() != nil {
		// The work needs some of its margin to stop.
		time.Sleep(r.d.UpTo(r.ttl / 10))
	}
}

// extend reports it as a loss if an Extend fails that had time enough.
func (r *round) extend(h *judge.Hold, ttl time.Duration) {
	inTime := time.Until(h.Lock.ValidUntil()) > h.TTL/2
	h.TTL = min(h.TTL, ttl)
	err := h.Lock.Extend(h.Lock.Context(), ttl)
	r.p.fleet.w.Logf("extended to %v: %v: %v", ttl, h, err)
	if err != nil && inTime && h.Lock.Err() == nil {
		r.p.fleet.judge.Report(judge.Lost, h.Lock.Key(), "Extend has failed: "+err.Error(), h)
	}
}

func (r *round) giveUp(k *holdfast.Lock) {
	j := r.p.fleet.judge
	at := slices.IndexFunc(r.holds, func(h *judge.Hold) bool { return h.Lock == k })
	if at < 0 {
		_ = k.Release() // The outer lock is judged.
		return
	}
	h, leaseEnd := r.holds[at], time.Now().Add(slices.Max(append([]time.Duration{r.ttl}, r.extensions...)))
	switch {
	case r.ending == abandons && r.stop.Err() == nil:
		h.Abandoned, h.KeptUntil = true, leaseEnd

		// If Close comes before the lease ends, it interrupts the work.
		context.AfterFunc(k.Context(), h.BeginRelease)
	case r.ending == detaches && r.stop.Err() == nil && !r.d.OneIn(4):
		r.p.fleet.detached[k.Key()], h.Detached, h.KeptUntil = h, true, leaseEnd
		h.BeginRelease()
		j.Released(h, j.Within(r.p.Host, "Detach", callLimit, k.Detach))
		_ = k.Release() // It is for a Detach that has failed.
	default:
		h.BeginRelease()
		j.Released(h, j.Within(r.p.Host, "Release", callLimit, k.Release))
		h.KeptUntil = time.Now().Add(max(0, r.minHold-time.Since(h.From)))
		if r.p.leftUnreleased() {
			h.Abandoned, h.KeptUntil = true, leaseEnd
		}
	}
}
