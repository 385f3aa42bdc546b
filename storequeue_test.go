package holdfast

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

// fairStore is a fakeStore that keeps those who wait in order itself.
type fairStore struct {
	*fakeStore
	await func(context.Context, Request) error // nil: as it is to be

	mu     sync.Mutex
	places []string // owners, for all keys together
	moved  chan struct{}
	awaits int
	most   int // Awaits at a time of one owner
	busy   map[string]int
}

func newFairStore() *fairStore {
	return &fairStore{fakeStore: &fakeStore{}, moved: make(chan struct{}), busy: make(map[string]int)}
}

// move lets those who wait look; mu is held.
func (s *fairStore) move() {
	close(s.moved)
	s.moved = make(chan struct{})
}

func (s *fairStore) Acquire(ctx context.Context, r Request) (Grant, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.server.left(r.Key) == 0 && len(s.places) > 0 && s.places[0] != r.Owner {
		note(s.fakeStore, &s.acquire, "acquire", r.Lease)
		return Grant{}, &HeldError{Key: r.Key, Holder: "who comes before"}
	}
	g, err := s.fakeStore.Acquire(ctx, r)
	if err == nil {
		s.drop(r.Owner)
	}
	return g, err
}

func (s *fairStore) drop(owner string) {
	if i := slices.Index(s.places, owner); i >= 0 {
		s.places = slices.Delete(s.places, i, i+1)
		s.move()
	}
}

func (s *fairStore) Release(ctx context.Context, l Lease) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	err := s.fakeStore.Release(ctx, l)
	s.drop(l.Owner)
	s.move()
	return err
}

func (s *fairStore) Await(ctx context.Context, r Request) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.awaits++
	s.busy[r.Owner]++
	s.most = max(s.most, s.busy[r.Owner])
	defer func() { s.busy[r.Owner]-- }()
	if !slices.Contains(s.places, r.Owner) {
		if r.MaxWaiters > 0 && len(s.places) >= r.MaxWaiters {
			return &HeldError{Key: r.Key, Holder: "many", Full: true}
		}
		s.places = append(s.places, r.Owner)
	}
	if s.await != nil {
		s.mu.Unlock()
		defer s.mu.Lock()
		return s.await(ctx, r)
	}
	for {
		sleep := time.Hour
		if s.places[0] == r.Owner {
			if sleep = s.server.left(r.Key); sleep == 0 {
				return nil
			}
		}
		moved, timer := s.moved, time.NewTimer(sleep)
		s.mu.Unlock()
		select {
		case <-moved:
		case <-timer.C:
		case <-ctx.Done():
		}
		timer.Stop()
		s.mu.Lock()
		if ctx.Err() != nil {
			return ctx.Err()
		}
	}
}

// queued returns how many have a place when nothing moves any more.
func (s *fairStore) queued() (n int) {
	s.still(func() { n = len(s.places) })
	return n
}

// still runs fn when nothing moves any more.
func (s *fairStore) still(fn func()) {
	synctest.Wait()
	s.mu.Lock()
	defer s.mu.Unlock()
	fn()
}

// Those of several Lockers are served in order, by one attempt each, and nobody polls.
func TestStoreQueueInOrder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newFairStore()
		a, b := lockerOn(t, s, s.fakeStore), lockerOn(t, s, s.fakeStore)
		k := hold(t, a, "k")
		order := make(chan int, 9)
		for i := range 9 {
			go func() {
				k := hold(t, []*Locker{a, b}[i%2], "k")
				order <- i
				time.Sleep(time.Millisecond)
				_ = k.Release()
			}()
			synctest.Wait()
		}
		require.Equal(t, 9, s.queued())
		_, err := b.TryAcquire(t.Context(), "k")
		require.ErrorIs(t, err, ErrNotAcquired)
		n := s.count("acquire")
		time.Sleep(20 * time.Second)
		require.Equal(t, n, s.count("acquire"), "nobody polls")
		require.NoError(t, k.Release())
		for i := range 9 {
			require.Equal(t, i, <-order)
		}
		require.Equal(t, n+9, s.count("acquire"))
		require.Zero(t, s.queued())
		s.still(func() { require.Equal(t, 1, s.most) })
	})
}

// However a wait ends, it leaves no place behind, and its error says who has the lock.
func TestStoreQueueGivenUp(t *testing.T) {
	cause := errors.New("the caller has gone")
	for name, end := range map[string]func(l *Locker, cancel context.CancelCauseFunc) []Option{
		"context": func(_ *Locker, cancel context.CancelCauseFunc) []Option {
			time.AfterFunc(50*time.Second, func() { cancel(cause) })
			return nil
		},
		"WithWait": func(*Locker, context.CancelCauseFunc) []Option { return []Option{WithWait(50 * time.Second)} },
		"Close": func(l *Locker, _ context.CancelCauseFunc) []Option {
			time.AfterFunc(50*time.Second, func() { _ = l.Close() })
			return nil
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := newFairStore()
				l, other := lockerOn(t, s, s.fakeStore), lockerOn(t, s, s.fakeStore, WithHolder("first"))
				k := hold(t, other, "k")
				time.AfterFunc(25*time.Second, func() { // the holder changes while we wait
					s.server.set("k", "second/1", time.Minute)
				})
				ctx, cancel := context.WithCancelCause(t.Context())
				defer cancel(nil)
				start := time.Now()
				got, err := l.Acquire(ctx, "k", end(l, cancel)...)
				require.Nil(t, got)
				require.Equal(t, 50*time.Second, time.Since(start))
				if name == "Close" {
					require.ErrorIs(t, err, ErrClosed)
				} else {
					var held *HeldError
					require.ErrorAs(t, err, &held)
					require.Equal(t, "second", held.Holder)
					require.Equal(t, "k", held.Key)
					require.Positive(t, held.TTL)
					require.LessOrEqual(t, held.TTL, 35*time.Second)
					require.NotErrorIs(t, err, ErrUnavailable)
				}
				require.Equal(t, name == "context", errors.Is(err, cause))
				require.Zero(t, s.queued())
				s.still(func() { require.Equal(t, 1, s.most) })
				require.ErrorIs(t, k.Release(), ErrLost)
				idleSoon(t, l)
			})
		})
	}
}

// A store that does not heed its context delays nobody; what it may have left is given up
// when it comes back, and only then is a goroutine gone.
func TestStoreQueueOfDeafStore(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newFairStore()
		g := s.newGate()
		s.await = func(context.Context, Request) error { g.wait(); return nil }
		l := lockerOn(t, s, s.fakeStore)
		s.server.set("k", "somebody/else", time.Second)
		start := time.Now()
		_, err := l.Acquire(t.Context(), "k", WithWait(time.Minute))
		require.Equal(t, time.Minute, time.Since(start))
		require.ErrorIs(t, err, ErrUnavailable, "nothing has been heard for long")
		require.NotErrorIs(t, err, ErrNotAcquired)
		s.still(func() { require.Equal(t, 1, s.awaits, "it is not asked again while it hangs") })
		require.Equal(t, 1, s.queued())
		require.Equal(t, 1, l.group.Running())
		g.open()
		require.Zero(t, s.queued())
		idleSoon(t, l)
	})
}

// What an Await fails with is tried again, unless it is final, and told at the end.
func TestStoreQueueFails(t *testing.T) {
	down := errors.New("EOF")
	for name, c := range map[string]struct {
		err  error
		most time.Duration // that the wait lasts
		is   error
	}{
		"passing": {down, time.Minute, ErrUnavailable},
		"final":   {&finalError{down}, 0, ErrUnavailable},
		"invalid": {invalid("such a key"), 0, ErrInvalid},
		"held":    {&HeldError{Holder: "somebody"}, time.Minute, ErrNotAcquired},
		"full":    {&HeldError{Holder: "somebody", Full: true}, 0, ErrNotAcquired},
		"panics":  {nil, 0, ErrUnavailable},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := newFairStore()
				s.await = func(context.Context, Request) error {
					if c.err == nil {
						panic("boo")
					}
					return c.err
				}
				l := lockerOn(t, s, s.fakeStore)
				s.server.set("k", "somebody/else", time.Hour)
				start := time.Now()
				_, err := l.Acquire(t.Context(), "k", WithWait(time.Minute))
				require.ErrorIs(t, err, c.is)
				require.Equal(t, c.most, time.Since(start))
				s.still(func() { require.LessOrEqual(t, s.awaits, 500, "with pauses") })
				require.Equal(t, name == "full", s.queued() > 0)
				if name == "passing" {
					require.ErrorIs(t, err, down)
				}
			})
		})
	}
}

type finalError struct{ error }

func (finalError) Final() bool { return true }

// A store that always says that it is our turn is not asked in a loop.
func TestStoreQueueAlways(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newFairStore()
		s.await = func(context.Context, Request) error { return nil }
		l := lockerOn(t, s, s.fakeStore)
		s.server.set("k", "somebody/else", time.Minute)
		k := hold(t, l, "k")
		require.LessOrEqual(t, s.count("acquire"), 500)
		require.NoError(t, k.Release())
	})
}

// WithMaxWaiters is the store's to keep.
func TestStoreQueueFull(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newFairStore()
		_, err := NewWithStore(s, WithMaxWaiters(1))
		require.ErrorIs(t, err, ErrInvalid, "it has not said that it does")
		l := lockerOn(t, fullStore{s}, s.fakeStore, WithMaxWaiters(1))
		s.server.set("k", "somebody/else", time.Hour)
		_, cancel := waits(t, l)
		_, err = l.Acquire(t.Context(), "k")
		var held *HeldError
		require.ErrorAs(t, err, &held)
		require.True(t, held.Full)
		require.Equal(t, 1, s.queued())
		cancel()
		require.Zero(t, s.queued())
	})
}

type fullStore struct{ *fairStore }

func (fullStore) CheckCall(c CallSettings) error { return c.Allow("this one", "WithMaxWaiters") }

// Many come, wait and give up at any moment: no two hold the lock, and nobody is left over.
func TestStoreQueueOfMany(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newFairStore()
		l := lockerOn(t, s, s.fakeStore)
		var wg sync.WaitGroup
		var mu sync.Mutex
		inside, got, gaveUp := 0, 0, 0
		for i := range 200 {
			wg.Go(func() {
				time.Sleep(time.Duration(i%17) * time.Millisecond)
				k, err := l.Acquire(t.Context(), "k", WithWait(time.Duration(1+i%50)*time.Millisecond))
				mu.Lock()
				if err != nil {
					gaveUp++
					mu.Unlock()
					return
				}
				inside, got = inside+1, got+1
				require.Equal(t, 1, inside, fmt.Sprint("at ", i))
				mu.Unlock()
				time.Sleep(time.Millisecond)
				mu.Lock()
				inside--
				mu.Unlock()
				require.NoError(t, k.Release())
			})
		}
		wg.Wait()
		require.Positive(t, got)
		require.Positive(t, gaveUp)
		require.Zero(t, s.queued())
		require.Zero(t, s.server.left("k"))
		s.still(func() { require.Equal(t, 1, s.most) })
	})
}
