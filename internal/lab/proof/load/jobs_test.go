package load

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/holdfast-go/holdfast"
)

// job is something that workers of a soak do again and again.
type job struct {
	name    string
	workers int
	keys    int
	do      func(s *soak, l *holdfast.Locker, key string) error
}

// key returns the name of the lock of a worker. Other workers of other processes have the same.
func (j job) key(n int) string { return fmt.Sprint(j.name, ":", n%j.keys) }

// The numbers of keys are no multiples of that of processes, so that these meet.
var jobs = []job{
	{"alone", 8, 8, func(s *soak, l *holdfast.Locker, key string) error { return s.hold(l, key, 0) }},
	{"crowded", 24, 4, func(s *soak, l *holdfast.Locker, key string) error { return s.hold(l, key, 0) }},
	{"long", 8, 5, func(s *soak, l *holdfast.Locker, key string) error { return s.hold(l, key, rand.N(5*time.Second)) }},
	{"impatient", 12, 2, func(s *soak, l *holdfast.Locker, key string) error {
		return s.hold(l, key, rand.N(20*time.Millisecond), holdfast.WithWait(rand.N(50*time.Millisecond)))
	}},
	{"fenced", 8, 4, func(s *soak, l *holdfast.Locker, key string) error { return s.hold(l, key, 0, holdfast.WithFencing()) }},
	{"deleted", 2, 2, (*soak).deleted},
	{"broken", 2, 2, (*soak).broken},
}

// hold takes a lock, works under it for some time, and releases it.
func (s *soak) hold(l *holdfast.Locker, key string, long time.Duration, opts ...holdfast.Option) error {
	pause(5 * time.Millisecond) // so that there is some time for others on the machine
	k, err := l.Acquire(context.Background(), key, opts...)
	if errors.Is(err, holdfast.ErrNotAcquired) || errors.Is(err, holdfast.ErrUnavailable) {
		if len(opts) > 0 { // only a caller with a limit to its wait may be sent away
			return nil
		}
	}
	if err != nil {
		return err
	}
	if err := s.grown(k); err != nil {
		return err
	}
	if _, err := s.locks[key].visit(k); err != nil {
		return err
	}
	select {
	case <-time.After(min(long, time.Until(s.end))):
	case <-k.Context().Done():
	}
	err = k.Release()
	switch {
	case errors.Is(err, holdfast.ErrLost):
		s.lost.Add(1)
	case errors.Is(err, holdfast.ErrUnavailable): // the background makes up for it
	default:
		return err
	}
	return nil
}

// grown looks whether the token of a valid lock is greater than all before.
func (s *soak) grown(k *holdfast.Lock) error {
	newest, token := &s.locks[k.Key()].token, int64(k.Token())
	seen := newest.Load()
	if k.Err() != nil || token == 0 {
		return nil
	}
	if token <= seen {
		return fmt.Errorf("token %d after %d", token, seen)
	}
	newest.CompareAndSwap(seen, token) // else there is a newer one
	return nil
}

// deleted holds a lock whose key is deleted by hand.
func (s *soak) deleted(l *holdfast.Locker, key string) error {
	return s.robbed(l, key, func(k *holdfast.Lock) error {
		return s.server.Admin().Del(context.Background(), k.Key()).Err()
	})
}

// broken holds a lock that an operator takes away.
func (s *soak) broken(l *holdfast.Locker, key string) error {
	return s.robbed(l, key, func(k *holdfast.Lock) error {
		err := s.lockers[0].Break(context.Background(), k.Key(), k.Owner())
		if errors.Is(err, holdfast.ErrUnavailable) || errors.Is(err, holdfast.ErrNotHeld) { // a broken connection; or it ran twice
			return s.server.Admin().Del(context.Background(), k.Key()).Err()
		}
		return err
	})
}

// robbed takes a lock, which rob takes away: its context ends, and says why.
func (s *soak) robbed(l *holdfast.Locker, key string, rob func(k *holdfast.Lock) error) error {
	k, err := l.Acquire(context.Background(), key)
	if err != nil {
		return err
	}
	pause(time.Second)
	if err := rob(k); err != nil {
		return err
	}
	<-k.Context().Done()
	if err := k.Err(); !errors.Is(err, holdfast.ErrLost) {
		return fmt.Errorf("the cause is %w", err)
	}
	if err := k.Release(); !errors.Is(err, holdfast.ErrLost) && !errors.Is(err, holdfast.ErrUnavailable) {
		return fmt.Errorf("Release says %w", err)
	}
	return nil
}
