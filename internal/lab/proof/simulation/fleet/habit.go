package fleet

import (
	"slices"
	"time"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/internal/lab/proof/simulation/judge"
	"github.com/holdfast-go/holdfast/internal/lab/proof/simulation/world"
)

// Habit is one way to acquire, use and give up a lock. Many faults show only if all callers of a key keep doing the same
// unusual thing, so a habit is drawn once for a history, and not for each call.
type Habit struct {
	Keys    []string        // Each call takes one of them.
	Waits   []time.Duration // Each call waits for up to one of them.
	Lengths []time.Duration // Each hold lasts from half to all of one of them.
	Share   judge.Share
	Options []holdfast.Option

	ttl         time.Duration // If it is zero, the Locker's TTL applies.
	minHold     time.Duration
	extendEvery time.Duration // If it is zero, the holder does not call Extend.
	extensions  []time.Duration
	permits     []Permit

	fixed    bool // Its locks are not renewed.
	unqueued bool // It has WithoutQueue.
	cancels  bool // It ends a wait by canceling the context.
	several  bool // It takes secondKey in the same call.
	mostKeys int  // If it is not zero, each call takes from one to so many of Keys.
	nests    bool // It takes a lock under a lock, which may be the same one, or close a cycle.
	ending   ending
}

// ending is how a holder gives up its lock.
type ending int

const (
	releases   ending = iota
	abandons          // It leaves a fixed lease to expire.
	interrupts        // Its caller cancels the work just before the release.
	detaches          // It mostly passes the lock on by Detach, and tries Attach before Acquire.
	dies              // Its process is killed as soon as it has the lock.
)

// secondKey sorts after all keys of habits.
const secondKey = "second"

// Lock returns the Habit of a usual service. It tries once, waits for a time or waits without a limit, and holds key for
// up to longest.
func Lock(key string, share judge.Share, longest time.Duration, opts ...holdfast.Option) Habit {
	return Habit{
		Keys: []string{key}, Share: share, Options: opts,
		Waits:   []time.Duration{0, 0, sec, 8 * sec, judge.Forever, judge.Forever},
		Lengths: []time.Duration{longest / 20, longest / 2, longest},
	}
}

// Hold returns a Habit that waits for key for up to wait, and holds it for half to all of length.
func Hold(key string, share judge.Share, wait, length time.Duration, opts ...holdfast.Option) Habit {
	return Habit{Keys: []string{key}, Share: share, Options: opts, Waits: []time.Duration{wait}, Lengths: []time.Duration{length}}
}

// Canceling returns the Habit with waits that end by the cancellation of their context, instead of WithWait.
func (b Habit) Canceling() Habit {
	b.cancels = true
	return b
}

// UpToKeys returns the Habit with calls that each take from one to most of its keys.
func (b Habit) UpToKeys(most int) Habit {
	b.mostKeys = most
	return b
}

// Dying returns the Habit for a process that is killed as soon as it has the lock.
func (b Habit) Dying() Habit {
	b.ending = dies
	return b
}

// Offer is what a store lets its callers do.
type Offer struct {
	TTLs       []time.Duration
	Extensions []time.Duration // These are the durations for Extend.
	Readers    bool
	Detach     bool
}

// DrawHabit returns a random Habit that waits for one of keys for up to wait, and holds it for half to all of length.
func DrawHabit(d world.Dice, store Offer, keys []string, wait, length time.Duration) Habit {
	b := Habit{
		Keys: keys, Waits: []time.Duration{wait}, Lengths: []time.Duration{length}, Share: judge.Whole,
		ttl: world.Pick(d, store.TTLs...), fixed: d.OneIn(3), unqueued: d.OneIn(8), cancels: d.OneIn(5) && wait > 0,
	}
	if d.OneIn(3) {
		b.extendEvery, b.extensions = d.Between(b.ttl/20, b.ttl/2), store.Extensions
	}
	if d.OneIn(8) {
		b.Options = append(b.Options, holdfast.WithInspect())
	}
	if d.OneIn(8) {
		b.Options = append(b.Options, holdfast.WithMaxWaiters(2))
	}

	// Only a single exclusive lock can be detached. Attach would repeat its token, so it has none.
	if store.Detach && d.OneIn(6) {
		b.ending = detaches
		return b
	}
	b.ending, b.several, b.nests = world.Pick(d, releases, releases, abandons), d.OneIn(6), d.OneIn(6)
	if b.ending == abandons && !b.fixed {
		// Any other lock is renewed until its release.
		b.ending = interrupts
	}
	switch {
	case store.Readers && d.OneIn(4):
		b.Share = judge.Reader
	case d.OneIn(3):
		b.Share = judge.Half
	case d.OneIn(2):
		b.Options = append(b.Options, holdfast.WithFencing())
	}

	// An AcquireAll that fails could leave its first key for the minimum hold, without a holder that the judge knows.
	if !b.several && b.Share != judge.Reader && d.OneIn(6) {
		b.minHold = d.Between(10*ms, min(b.ttl, 10*sec))
	}
	return b
}

func (b Habit) options() []holdfast.Option {
	opts := slices.Clone(b.Options)
	add := func(applies bool, o holdfast.Option) {
		if applies {
			opts = append(opts, o)
		}
	}
	add(b.Share == judge.Half, holdfast.WithLimit(2))
	add(b.Share == judge.Reader, holdfast.Shared())
	add(b.ttl > 0, holdfast.WithTTL(b.ttl))
	add(b.minHold > 0, holdfast.WithMinHold(b.minHold))
	add(b.fixed, holdfast.WithoutRenewal())
	add(b.unqueued, holdfast.WithoutQueue())
	add(b.nests, holdfast.Reentrant())
	add(b.ending == interrupts, holdfast.WithCancelDelay(0))
	return opts
}
