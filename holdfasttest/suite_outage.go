package holdfasttest

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/holdfast-go/holdfast"
)

// This file tests what an operator needs in an outage. Only a fair store that finds deadlocks promises all of it.

// findsDeadlocks reports whether l has such a store.
func (s *suite) findsDeadlocks(l *holdfast.Locker) bool {
	_, err := l.Deadlocks(s.t.Context())
	if errors.Is(err, holdfast.ErrInvalid) || !l.Guarantees().Fair {
		s.t.Log("the store is not fair, or no WaitRecorder")
		return false
	}
	return true
}

// details: Inspect shows waiters and labels, also those of a lock that was waited for.
func details(s *suite) {
	operator := s.locker()
	if !s.findsDeadlocks(operator) {
		return
	}
	shows := func(what, holder string, waiters ...string) {
		s.eventually("Inspect shows "+what, func() bool {
			info, err := operator.Inspect(s.t.Context(), s.key)
			return err == nil && info.Holder == holder && info.Labels["a&b"] == holder && !info.Since.IsZero() &&
				slices.EqualFunc(info.Waiters, waiters, func(w holdfast.WaiterInfo, name string) bool { return w.Holder == name })
		})
	}
	named := func(name string) *holdfast.Locker {
		return s.locker(s.lasting(), holdfast.WithHolder(name), holdfast.WithLabels(map[string]string{"a&b": name}))
	}
	first := s.hold(named("billing"))
	next := s.awaited(named("shipping"))
	shows("the holder, its labels and the waiter", "billing", "shipping")
	s.release(first)
	second := next()
	shows("the next holder and its labels", "shipping")
	s.release(second)
}

// leftovers: List returns any key as it was given, and ReleaseHolder frees the locks of one name only.
func leftovers(s *suite) {
	restarted := s.locker(s.lasting(), holdfast.WithHolder("worker-0"))
	if !s.findsDeadlocks(restarted) {
		return
	}
	former, other := s.locker(s.lasting(), holdfast.WithHolder("worker-0")), s.hold(s.locker(s.lasting()))
	var left []*holdfast.Lock
	for _, odd := range []string{"/a b", "~/~0~", "%2F,ü", "*[", strings.Repeat("ß", 150)} {
		k, err := former.Acquire(s.t.Context(), s.key+odd)
		s.must("Acquire", err)
		left = append(left, k)
	}
	freed, err := restarted.ReleaseHolder(s.t.Context(), "worker-0")
	s.must("ReleaseHolder", err)
	if freed != len(left) {
		s.t.Errorf("ReleaseHolder has freed %d of %d locks", freed, len(left))
	}
	for _, k := range left {
		if !errors.Is(k.Release(), holdfast.ErrLost) {
			s.t.Errorf("ReleaseHolder has left %q", k.Key())
		}
	}
	s.release(other)
}

// deadlocks: a cycle of waits is shown, and costs exactly one flow. A long wait is no deadlock.
func deadlocks(s *suite) {
	operator := s.locker()
	if !s.findsDeadlocks(operator) {
		return
	}
	soon := holdfast.WithDeadlockAfter(max(s.TTL/4, 100*time.Millisecond))
	s.failures("a deadlock", s.chain(true, soon), 1, holdfast.ErrDeadlock)
	s.failures("WithDeadlockBreak", s.chain(true, soon, holdfast.WithDeadlockBreak()), 1, holdfast.ErrLost)
	s.failures("a long wait", s.chain(false, soon), 0, holdfast.ErrDeadlock)

	results := s.chain(true, holdfast.WithDeadlockAfter(holdfast.Unlimited))
	s.eventually("Deadlocks shows the cycle, and Break ends it", func() bool {
		cycles, _ := operator.Deadlocks(s.t.Context())
		if len(cycles) != 1 || len(cycles[0]) != chainLength {
			return false
		}
		s.noError("Break", operator.Break(s.t.Context(), cycles[0][0].Key, cycles[0][0].Owner))
		return true
	})
	s.failures("a deadlock that an operator has ended", results, 1, holdfast.ErrLost)
}

const chainLength = 3

// chain starts processes that each hold a key and wait for the next one's. In a cycle the last waits for the first; otherwise
// it is only slow. The channel gets their results.
func (s *suite) chain(cycle bool, opts ...holdfast.Option) <-chan error {
	s.key += "-again"
	results := make(chan error, chainLength)
	var holding sync.WaitGroup
	holding.Add(chainLength)
	for i := range chainLength {
		l := s.locker(append(opts, s.lasting())...)
		own, next := fmt.Sprint(s.key, i), fmt.Sprint(s.key, (i+1)%chainLength)
		go func() { // ends with the limit of its waits
			holds := sync.OnceFunc(holding.Done)
			defer holds()
			results <- l.Do(s.t.Context(), own, func(ctx context.Context) error {
				holds()
				holding.Wait()
				if i == chainLength-1 && !cycle {
					time.Sleep(s.TTL)
					return nil
				}
				return l.Do(ctx, next, context.Cause)
			})
		}()
	}
	return results
}

// failures checks that n flows of a chain fail with want, and that the others succeed.
func (s *suite) failures(what string, results <-chan error, n int, want error) {
	s.t.Helper()
	failed := 0
	for range chainLength {
		err := <-results
		if errors.Is(err, want) {
			failed++
		} else {
			s.noError(what, err)
		}
	}
	if failed != n {
		s.t.Errorf("%s: %d flows got %q, want %d", what, failed, want, n)
	}
}
