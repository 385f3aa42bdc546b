package storetest

import (
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast"
)

// Contest lets many compete for a few locks while faults are injected: no two hold a lock, and tokens grow.
type Contest struct {
	Lockers   []*holdfast.Locker // with fencing
	Workers   int                // for each Locker
	Keys      []string
	MaxWait   time.Duration
	Length    time.Duration
	MinGrants int64                // it goes on for longer until there are so many, as on a busy machine
	Work      func(*holdfast.Lock) // what a holder does
	Fault     func()               // is called again and again
}

// Run returns when all workers have released their locks.
func (c Contest) Run(t *testing.T) {
	histories := make([]history, len(c.Keys))
	var grants, losses atomic.Int64
	end := time.Now().Add(c.Length)
	goesOn := func() bool {
		return time.Now().Before(end) || grants.Load() < c.MinGrants && time.Since(end) < Patience
	}
	var wg sync.WaitGroup
	for _, l := range slices.Repeat(c.Lockers, c.Workers) {
		wg.Go(func() { // ends with goesOn
			for goesOn() {
				i := rand.N(len(c.Keys))
				before := histories[i].highest.Load()
				k, err := l.Acquire(t.Context(), c.Keys[i], holdfast.WithWait(rand.N(c.MaxWait)))
				if err != nil {
					continue
				}
				grants.Add(1)
				assert.Greater(t, int64(k.Token()), before, "also if it is lost already")
				histories[i].add(t, k)
				c.Work(k)
				if k.Err() != nil {
					losses.Add(1)
				}
				_ = k.Release() // which may not get through
			}
		})
	}
	for goesOn() {
		c.Fault()
	}
	wg.Wait()
	t.Logf("%d grants, %d losses", grants.Load(), losses.Load())
	require.Positive(t, grants.Load())
}

// history is what is known of the grants of one key.
type history struct {
	mu      sync.Mutex
	holder  *holdfast.Lock // the latest
	highest atomic.Int64   // token
}

// add checks a new holder against those before it.
func (h *history) add(t *testing.T, k *holdfast.Lock) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if k.Err() == nil { // else it was lost before it began
		if h.holder.Err() == nil {
			t.Errorf("two have %q: %v until %v, %v until %v", k.Key(), h.holder.Token(), h.holder.ValidUntil(), k.Token(), k.ValidUntil())
		}
		assert.Greater(t, int64(k.Token()), h.highest.Load())
		h.holder = k
	}
	h.highest.Store(max(h.highest.Load(), int64(k.Token())))
}
