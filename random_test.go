package holdfast

import (
	"context"
	"errors"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/alicebob/miniredis/v2"
	"github.com/stretchr/testify/require"
)

// Random schedules on an adverse network: no two handles of a key are valid at the
// same time, but for the time until the next renewal after an admin took the key
// away; and in the end no key is left.
func TestExclusionAtRandom(t *testing.T) {
	seed := rand.Uint64()
	t.Logf("seed %d", seed)
	for round := range uint64(rounds(6)) {
		bubble(t, func(t *testing.T, m *miniredis.Miniredis) { exclusion(t, m, rand.New(rand.NewPCG(seed, round))) })
	}
}

const exclusionTTL = 300 * time.Millisecond

func exclusion(t *testing.T, m *miniredis.Miniredis, r *rand.Rand) {
	var mu sync.Mutex
	random := func(n int) int { mu.Lock(); defer mu.Unlock(); return r.IntN(n) }
	pause := func(most int) { time.Sleep(time.Duration(random(most)) * time.Millisecond) }
	var handles sync.Map // *Lock → *time.Time: when its key was tampered with
	tampered := func(k *Lock) bool { at, _ := handles.Load(k); return !at.(time.Time).IsZero() }
	check := func() {
		var valid []*Lock
		handles.Range(func(h, at any) bool {
			k := h.(*Lock)
			if k.Err() != nil {
				return true
			}
			// The next renewal tells, if one gets through; else the validity ends.
			if since := at.(time.Time); !since.IsZero() {
				require.Less(t, time.Since(since), 10*exclusionTTL)
				return true
			}
			valid = append(valid, k)
			return true
		})
		require.LessOrEqual(t, len(valid), 1)
		if len(valid) == 1 && !tampered(valid[0]) && valid[0].Err() == nil {
			owner, err := m.Get("k")
			require.NoError(t, err)
			require.Equal(t, valid[0].Owner(), owner)
		}
	}
	tamper := func(fn func()) {
		// What is on its way may still be granted before; so stop the world for it.
		mu.Lock()
		defer mu.Unlock()
		fn()
		handles.Range(func(h, at any) bool {
			if at.(time.Time).IsZero() {
				handles.Store(h, time.Now())
			}
			return true
		})
	}
	var wg sync.WaitGroup
	var flushed atomic.Int64
	for range 3 {
		inner := memLocker(t, m).Store()
		s := &fakeStore{}
		net := func(fn func() error) error { // request and answer are late or lost
			if pause(20); random(20) == 0 {
				pause(400)
			}
			if random(20) == 0 {
				return errors.New("connection reset")
			}
			err := fn()
			if pause(20); random(20) == 0 {
				pause(400)
			}
			if random(20) == 0 {
				return errors.New("i/o timeout")
			}
			return err
		}
		free := context.WithoutCancel
		s.acquire = func(ctx context.Context, q Request) (g Grant, err error) {
			err = net(func() (err error) { g, err = inner.Acquire(free(ctx), q); return err })
			return g, err
		}
		s.renew = func(ctx context.Context, ls []Lease) (errs []error) {
			if err := net(func() error { errs = inner.Renew(free(ctx), ls); return nil }); err != nil {
				return each(ls, err)
			}
			return errs
		}
		s.extend = func(ctx context.Context, q Lease) error {
			return net(func() error { return inner.Extend(free(ctx), q) })
		}
		s.release = func(ctx context.Context, q Lease) error {
			return net(func() error { return inner.Release(free(ctx), q) })
		}
		l := fakeLocker(t, s, WithTTL(exclusionTTL))
		for range 2 {
			wg.Go(func() {
				for range 8 {
					var opts []Option
					if random(4) == 0 {
						opts = append(opts, WithoutRenewal())
					}
					if random(4) == 0 {
						opts = append(opts, WithMaxHold(exclusionTTL*2))
					}
					before := flushed.Load()
					ctx, cancel := context.WithTimeout(t.Context(), time.Duration(random(2000))*time.Millisecond)
					k, err := l.Acquire(ctx, "k", opts...)
					if err == nil {
						at := time.Time{}
						if flushed.Load() != before { // granted before, told after
							at = time.Now()
						}
						handles.Store(k, at)
						check()
						for range random(4) {
							pause(200)
							check()
							if random(2) == 0 {
								_ = k.Extend(ctx, time.Duration(50+random(600))*time.Millisecond)
								check()
							}
						}
						if random(5) > 0 {
							_ = k.Release()
						} // else it is left to the end of ctx
					}
					if pause(50); random(2) == 0 {
						cancel()
					} else {
						defer cancel()
					}
				}
			})
		}
	}
	stop := make(chan struct{})
	watched := make(chan struct{})
	go func() {
		defer close(watched)
		for n := 0; ; n++ {
			select {
			case <-stop:
				return
			case <-time.After(time.Duration(1+random(20)) * time.Millisecond):
			}
			check()
			if random(100) == 0 {
				tamper(func() {
					flushed.Add(1)
					switch n % 3 {
					case 0:
						m.Del("k")
					case 1:
						m.FlushAll()
					default:
						_ = m.Set("k", "thief/1")
						m.SetTTL("k", 100*time.Millisecond)
					}
				})
			}
		}
	}()
	wg.Wait()
	close(stop)
	<-watched
	time.Sleep(5 * time.Second)
	check()
	require.Empty(t, m.Keys())
}
