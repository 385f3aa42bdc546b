package holdfasttest

import (
	"errors"
	"slices"
	"time"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/store"
)

// inspect: Inspect and List show a lock while it is held, and no longer.
func inspect(s *suite) {
	l := s.locker()
	if _, ok := l.Store().(store.Inspector); !ok {
		s.t.Log("the store is no Inspector")
		return
	}
	k := s.hold(s.locker(), s.lasting())
	info, err := l.Inspect(s.t.Context(), s.key)
	s.must("Inspect", err)
	if info.Owner != k.Owner() || info.TTL <= 0 {
		s.t.Errorf("Inspect shows owner %q with %v left, but %q holds the lock", info.Owner, info.TTL, k.Owner())
	}
	if !s.listed(l, s.key[:len(s.key)-1]+"*") {
		s.t.Error("List leaves out a lock that is held")
	}
	if s.listed(l, "another-*") {
		s.t.Error("List yields a lock that does not match the pattern")
	}
	s.release(k)
	s.eventually("Inspect and List show the release", func() bool {
		info, err := l.Inspect(s.t.Context(), s.key)
		return err == nil && len(info.Holders) == 0 && !s.listed(l, "*")
	})
}

// listed reports whether List yields the test's key.
func (s *suite) listed(l *holdfast.Locker, pattern string) bool {
	s.t.Helper()
	var keys []string
	for info, err := range l.List(s.t.Context(), pattern) {
		s.must("List", err)
		keys = append(keys, info.Key)
	}
	return slices.Contains(keys, s.key)
}

// breaking: Break takes a lock away from the owner that it names, and from no other.
func breaking(s *suite) {
	l := s.locker()
	if _, ok := l.Store().(store.Breaker); !ok {
		s.t.Log("the store is no Breaker")
		return
	}
	k := s.hold(s.locker(), s.lasting())
	if err := l.Break(s.t.Context(), s.key, newOwner()); !errors.Is(err, holdfast.ErrNotHeld) {
		s.t.Errorf("Break with another owner: %v, want ErrNotHeld", err)
	}
	s.excluded("a lock that was broken with another owner", l)
	s.must("Break", l.Break(s.t.Context(), s.key, k.Owner()))
	if s.held(l) != nil {
		s.t.Fatal("the lock is still held after Break")
	}
	s.loses("Break", k)
	if _, ok := l.Store().(store.WaitRecorder); !ok || !l.Guarantees().Fair || s.TTL < time.Second {
		return
	}
	s.usually("a holder that does not renew is told of a Break", func() bool {
		k := s.hold(s.locker(), s.lasting(), holdfast.WithoutRenewal())
		time.Sleep(s.TTL)
		_ = l.Break(s.t.Context(), s.key, k.Owner()) // on a slow machine it has expired
		s.loses("Break", k)
		lost, ok := errors.AsType[*holdfast.LostError](k.Err())
		return ok && lost.Reason != holdfast.LostExpired
	})
}
