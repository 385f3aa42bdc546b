package holdfasttest

import (
	"context"
	"errors"
	"slices"
	"strings"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/store"
)

// permits: a call with WithPermit keeps its key and its first permit while it waits for the second, runs only with all
// of them, and leaves none behind. A store without semaphores must refuse the option by name.
func permits(s *suite) {
	l, other, ctx := s.locker(s.lasting()), s.locker(s.lasting()), s.t.Context()
	tenant, overall := s.key+"-tenant", s.key+"-all"
	both := []holdfast.Option{holdfast.WithPermit(tenant, 2), holdfast.WithPermit(overall, 1)}
	if !s.has(l, "WithLimit", holdfast.WithLimit(2)) {
		_, err := l.AcquireAll(ctx, []string{s.key}, both...)
		if !errors.Is(err, holdfast.ErrInvalid) || !strings.Contains(err.Error(), "WithPermit") {
			s.t.Errorf("WithPermit is not refused by name: %v", err)
		}
		return
	}
	first, err := other.AcquireAll(ctx, []string{s.key + "-first"}, both...)
	s.must("AcquireAll with permits", err)
	defer func() { _ = first.Release() }()
	_, err = l.TryAcquireAll(ctx, []string{s.key + "-second"}, both...)
	if held, ok := errors.AsType[*holdfast.HeldError](err); !ok || held.Key != overall {
		s.t.Fatalf("a call for a permit that is taken has returned %v", err)
	}
	if _, ok := l.Store().(store.Inspector); ok && s.has(l, "WithInspect", holdfast.WithInspect()) {
		s.showsPermitFor(l, tenant, s.key+"-first")
	}

	// The call that has failed may release its permit in the background, and must not pass for the next one.
	s.eventually("the refused call has released the tenant's other permit", func() bool {
		k, err := other.TryAcquire(ctx, tenant, holdfast.WithLimit(2))
		return err == nil && k.Release() == nil
	})

	done := make(chan error, 1)
	go func() { // ends with the Locker's WithWait
		done <- l.Do(ctx, s.key, func(ctx context.Context) error {
			if first.Err() == nil || holdfast.LockFrom(ctx).Key() != s.key {
				return errors.New("the function runs without its permit, or does not see its own lock")
			}
			return nil
		}, both...)
	}()
	s.eventually("the waiting call has the tenant's other permit", func() bool {
		k, err := other.TryAcquire(ctx, tenant, holdfast.WithLimit(2))
		_ = k.Release()
		return errors.Is(err, holdfast.ErrNotAcquired)
	})
	s.excluded("the key of a call that waits for a permit", other)
	s.must("Release", first.Release())
	s.must("Do with permits", <-done)
	s.must("DoAll for all keys after the calls", other.DoAll(ctx, []string{s.key, tenant, overall}, func(context.Context) error { return nil }))
}

// showsPermitFor asserts that Inspect shows a permit of a semaphore as that of the call for key.
func (s *suite) showsPermitFor(l *holdfast.Locker, semaphore, key string) {
	s.t.Helper()
	s.eventually("Inspect shows whose a permit is", func() bool {
		info, err := l.Inspect(s.t.Context(), semaphore)
		return err == nil && slices.ContainsFunc(info.Holders, func(h holdfast.HolderInfo) bool { return h.Labels["for"] == key })
	})
}
