package holdfast

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"
)

// This file warns of calls of Repeat and Lead that would fail to do their work in silence.

const (
	// startHookLimit is the longest deadline that looks like that of a start hook or a request. A longer one is likely to be meant.
	startHookLimit = time.Minute

	// reloadTime is how long two calls of Repeat may share a key while one replaces the other.
	reloadTime = 10 * time.Second
)

// warnOfTimeLimit logs, once for each method, that the context of Repeat or Lead is about to expire. Nobody would read the
// error of a call behind "go".
func (l *Locker) warnOfTimeLimit(ctx context.Context, cfg *config, method, key string) {
	end, limited := ctx.Deadline()
	if !limited || time.Until(end) > startHookLimit {
		return
	}
	if _, warned := l.warnings.mistakes.LoadOrStore(method, true); !warned {
		cfg.warn(key, "", method+" will stop within a minute", errors.New("its context has a deadline, as that of a start hook "+
			"or a request does; pass one that lasts until the process stops"))
	}
}

// warnOfSecondRepeat logs if an earlier call of Repeat has the job's key, and both go on for [reloadTime]. serving is
// canceled when this call stops. The caller must call done when it returns.
func (l *Locker) warnOfSecondRepeat(serving context.Context, cfg *config, key string) (done func()) {
	full, repeats := cfg.prefix+key, &l.warnings.repeats
	earlier := repeats.add(serving, full)
	if len(earlier) == 0 {
		return func() { repeats.remove(serving, full) }
	}
	isLive := func(call context.Context) bool { return call.Err() == nil }
	warning := time.AfterFunc(reloadTime, func() {
		if isLive(serving) && slices.ContainsFunc(earlier, isLive) {
			cfg.warn(key, "", "Repeat is called twice for one key",
				errors.New("at a time that both calls plan, only one of their functions runs; give each job its own key"))
		}
	})
	return func() {
		warning.Stop()
		repeats.remove(serving, full)
	}
}

// liveRepeats has a context for each call of Repeat that has not returned. The zero value is ready to use, and is safe
// for concurrent use.
type liveRepeats struct {
	mu    sync.Mutex
	byKey map[string][]context.Context
}

// add records a call, and returns the earlier ones with its key.
func (r *liveRepeats) add(call context.Context, key string) (earlier []context.Context) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.byKey == nil {
		r.byKey = make(map[string][]context.Context)
	}
	earlier = slices.Clone(r.byKey[key])
	r.byKey[key] = append(r.byKey[key], call)
	return earlier
}

func (r *liveRepeats) remove(call context.Context, key string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.byKey[key] = slices.DeleteFunc(r.byKey[key], func(c context.Context) bool { return c == call })
	if len(r.byKey[key]) == 0 {
		delete(r.byKey, key)
	}
}
