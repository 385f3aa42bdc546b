package holdfast

import (
	"cmp"
	"context"
	"iter"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/alicebob/miniredis/v2"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast/fencing"
)

// Random schedules on an adverse network: no two handles of a key are valid at the
// same time, but for the time until the next renewal after an admin took the key
// away; and in the end no key is left.
func TestExclusionAtRandom(t *testing.T) {
	for r := range randomRounds(t, rounds(6)) {
		bubble(t, func(t *testing.T, m *miniredis.Miniredis) { exclusion(t, m, r) })
	}
}

const exclusionTTL = 300 * time.Millisecond

func exclusion(t *testing.T, m *miniredis.Miniredis, r *dice) {
	all := &handles{t: t, m: m, tampered: map[*Lock]time.Time{}}
	lossy := &lossyNetwork{dice: r, bad: 20, longest: 400}
	compete := func(ctx context.Context, l *Locker) {
		before := all.tamperings.Load()
		k, err := l.Acquire(ctx, "k", r.someOf(WithoutRenewal(), WithMaxHold(2*exclusionTTL))...)
		if err != nil {
			return
		}
		all.add(k, before)
		for range r.intN(4) {
			time.Sleep(r.millis(200))
			all.check()
			if r.oneIn(2) {
				_ = k.Extend(ctx, 50*time.Millisecond+r.millis(600))
				all.check()
			}
		}
		if !r.oneIn(5) {
			_ = k.Release()
		} // else it is left to the end of ctx
	}
	var lockers []*Locker
	for range 3 {
		s := &fakeStore{backend: memLocker(t, m).Store()}
		for _, op := range []string{"acquire", "renew", "extend", "release"} {
			s.inject(op, func(c *fakeCall) error { return lossy.send(c.run) })
		}
		lockers = append(lockers, fakeLocker(t, s, WithTTL(exclusionTTL)))
	}
	stop := all.watch(r, func(n int) {
		if r.oneIn(100) {
			all.tamper(n % 3)
		}
	})
	together(2*len(lockers), func(i int) {
		for range 8 {
			ctx, cancel := context.WithTimeout(t.Context(), r.millis(2000))
			defer cancel()
			compete(ctx, lockers[i/2])
			if time.Sleep(r.millis(50)); r.oneIn(2) {
				cancel()
			}
		}
	})
	stop()
	time.Sleep(5 * time.Second)
	all.check()
	require.Empty(t, m.Keys())
}

// handles are all Locks of "k" that a random test has been granted.
type handles struct {
	t          *testing.T
	m          *miniredis.Miniredis
	tamperings atomic.Int64

	mu       sync.Mutex
	tampered map[*Lock]time.Time // when an admin took its key away; zero if nobody has
	token    fencing.Token       // the latest
}

// add takes a new lock, which was asked for after so many tamperings.
func (h *handles) add(k *Lock, tamperings int64) {
	defer h.check()
	h.mu.Lock()
	defer h.mu.Unlock()
	h.tampered[k] = time.Time{}
	if h.tamperings.Load() != tamperings { // granted before, told after
		h.tampered[k] = time.Now()
	}
	if k.config.fencing && k.Err() == nil { // else another may have come in between
		assert.Greater(h.t, k.Token(), h.token, "tokens grow")
		h.token = k.Token()
	}
}

// check asserts that at most one is valid, and that the key is its own.
func (h *handles) check() {
	h.mu.Lock()
	defer h.mu.Unlock()
	valid := 0
	for k, tampered := range h.tampered {
		switch {
		case k.Err() != nil:
		case !tampered.IsZero(): // the next renewal tells, if one gets through; else the validity ends
			assert.Less(h.t, time.Since(tampered), 10*exclusionTTL)
		default:
			valid++
			if owner, _ := h.m.Get("k"); k.Err() == nil {
				assert.Equal(h.t, k.Owner(), owner, "a valid lock outlives its key")
			}
		}
	}
	assert.LessOrEqual(h.t, valid, 1)
}

// watch checks at random moments until it is stopped, and calls fn with the number of each check.
func (h *handles) watch(r *dice, fn func(n int)) (stop func()) {
	var stopped atomic.Bool
	var wg sync.WaitGroup
	wg.Go(func() {
		for n := 0; !stopped.Load(); n++ {
			h.check()
			fn(n)
			time.Sleep(time.Millisecond + r.millis(20))
		}
	})
	return func() {
		stopped.Store(true)
		wg.Wait()
	}
}

// tamper takes the key away, in one of three ways.
func (h *handles) tamper(way int) {
	h.mu.Lock()
	defer h.mu.Unlock()
	switch way {
	case 0:
		h.m.Del("k")
	case 1:
		h.m.FlushAll()
	default:
		_ = h.m.Set("k", "thief/1")
		h.m.SetTTL("k", 100*time.Millisecond)
	}
	h.tamperings.Add(1)
	for k, at := range h.tampered {
		h.tampered[k] = cmp.Or(at, time.Now())
	}
}

// dice are seeded random numbers for several goroutines.
type dice struct {
	mu   sync.Mutex
	rand *rand.Rand
}

// randomRounds yields dice for n rounds, and logs their seed.
func randomRounds(t *testing.T, n int) iter.Seq[*dice] {
	seed := rand.Uint64()
	t.Logf("seed %d", seed)
	return func(yield func(*dice) bool) {
		for round := range uint64(n) {
			if !yield(&dice{rand: rand.New(rand.NewPCG(seed, round))}) {
				return
			}
		}
	}
}

func (d *dice) intN(n int) int {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.rand.IntN(n)
}

func (d *dice) oneIn(n int) bool { return d.intN(n) == 0 }

// millis returns fewer than n milliseconds.
func (d *dice) millis(n int) time.Duration { return time.Duration(d.intN(n)) * time.Millisecond }

// someOf picks each option in one of four cases.
func (d *dice) someOf(opts ...Option) []Option {
	return slices.DeleteFunc(opts, func(Option) bool { return !d.oneIn(4) })
}
