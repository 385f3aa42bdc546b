package holdfasttest

import (
	"context"
	"errors"
	"time"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/store"
)

// hangUp checks that a caller's context limits only the wait of Acquire, and that a lock is renewed until its Release
// even if its context is canceled.
func hangUp(s *suite) {
	l, other := s.locker(s.lasting()), s.locker()
	s.usually("a lock outlasts its caller and its first lease", func() bool {
		caller, cancel := context.WithCancel(s.t.Context())
		defer cancel()
		k, err := l.Acquire(caller, s.key)
		s.must("Acquire", err)
		canceled, err := l.Acquire(caller, s.key+"-canceled", holdfast.WithCancelDelay(0))
		s.must("Acquire", err)
		cancel()
		time.Sleep(5 * s.TTL)
		renewed := canceled.ValidUntil().After(time.Now())
		_ = canceled.Release() // If it was not renewed, the result says so.
		refused := s.held(other) != nil
		return releasedInTime(s, k) && refused && renewed
	})
}

// interrupted checks that the key of interrupted work stays taken for the hold, whether that is shorter or longer than the
// lease, and even if the Locker is closed at once.
func interrupted(s *suite) {
	other := s.locker(s.lasting())
	for _, hold := range []time.Duration{s.TTL / 2, 4 * s.TTL} {
		s.usually("the key of interrupted work is free soon after its hold", func() bool {
			l := s.locker(holdfast.WithTTL(2*s.TTL), holdfast.WithHoldAfterCancel(hold))
			canceledAt, err := s.interrupt(l)
			if errors.Is(err, holdfast.ErrLost) || errors.Is(err, holdfast.ErrUnavailable) {
				return false // The machine is slow.
			}
			s.noError("Do", err)
			closed := make(chan error, 1)
			go func() { closed <- l.Close() }() // ends within the limit of Close
			s.release(s.hold(other))
			freeAfter := time.Since(canceledAt)
			s.noError("Close", <-closed)
			if freeAfter < hold-hold/100 {
				s.t.Errorf("the key of interrupted work was free after %v, but its hold is %v", freeAfter, hold)
			}
			return freeAfter < hold+3*s.TTL
		})
	}
}

// interrupt runs a function under the test's key, and cancels it. It returns a time just before the cancellation.
func (s *suite) interrupt(l *holdfast.Locker, opts ...holdfast.Option) (canceledAt time.Time, err error) {
	caller, cancel := context.WithCancel(s.t.Context())
	defer cancel()
	err = l.Do(caller, s.key, func(ctx context.Context) error {
		canceledAt = time.Now()
		cancel()
		<-ctx.Done()
		return errInterrupted
	}, append(opts, holdfast.WithCancelDelay(0))...)
	if err == errInterrupted { //nolint:errorlint // Whatever Do has joined with it is a failure.
		err = nil
	}
	return canceledAt, err
}

var errInterrupted = errors.New("the work was interrupted")

// interruptedJob checks that a scheduled job is not skipped for a key that only stays after an interrupted run.
func interruptedJob(s *suite) {
	l, other := s.locker(s.lasting(), holdfast.WithWait(0)), s.locker(s.lasting(), holdfast.WithWait(0))
	if _, ok := l.Store().(store.TickStore); !ok {
		s.t.Log("scheduled jobs are refused")
		return
	}
	tick := holdfast.ForTick(time.Now().Truncate(time.Hour))
	s.usually("the retry of an interrupted job runs", func() bool {
		_, err := s.interrupt(l, tick)
		return err == nil && other.Do(s.t.Context(), s.key, context.Context.Err, tick) == nil
	})
}

// closeLeaves checks that Close does not free the key of a holder that has not released it.
func closeLeaves(s *suite) {
	l, other := s.New(s.t, discardLog(), s.lasting()), s.locker(s.lasting())
	k, err := l.Acquire(s.t.Context(), s.key, holdfast.WithHoldAfterCancel(0))
	s.must("Acquire", err)
	if l.Close() == nil {
		s.t.Error("Close has not reported the lock that it leaves")
	}
	if s.held(other) == nil && time.Now().Before(k.ValidUntil()) {
		s.t.Error("Close has freed the key of a holder that may still be at work")
	}

	// The key expires by itself, but on some stores only with the session.
	if _, ok := l.Store().(store.SessionBound); ok {
		s.noError("Break", other.Break(s.t.Context(), s.key, k.Owner()))
	}
	s.release(s.hold(other))
}

// shutdown checks that Shutdown cancels a leader, and waits for its function.
func shutdown(s *suite) {
	l := s.locker(s.lasting())
	leading, led := make(chan struct{}, 1), make(chan error, 1)
	var cause error
	go func() { // ends with the Locker
		led <- l.Lead(s.t.Context(), s.key, func(ctx context.Context) error {
			select {
			case leading <- struct{}{}:
			default:
			}
			<-ctx.Done()
			cause = context.Cause(ctx)
			return nil
		})
	}()
	select {
	case <-leading:
	case err := <-led:
		s.t.Fatalf("Lead: %v", err)
	}
	s.limited("Shutdown", s.patience(), func(ctx context.Context) { s.noError("Shutdown", l.Shutdown(ctx)) })
	if err := <-led; !errors.Is(err, holdfast.ErrClosed) || cause == nil {
		s.t.Errorf("after Shutdown, Lead has returned %v, and the cause of its context is %v", err, cause)
	}
}
