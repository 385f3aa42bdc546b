package holdfast

import (
	"time"
	"unicode/utf8"
)

// WithLimit takes one of at most n places of a key, in place of an exclusive lock: for "at most 20 calls to
// this API from all pods together". n is 1 to 1000. Each place is an ordinary lease, see Lock.Slot.
//
// Each caller brings its n. A place is given while fewer are taken than the smallest n among the caller and
// the holders, so nobody is thrown out when a service changes its limit. An exclusive lock and shared
// ones on the same key exclude all places. There is one queue for all, and not even TryAcquire passes it.
//
// With WithMinHold(time.Minute) it is "at most n a minute". Fencing tokens order the grants of one place:
// let the resource keep one mark for each slot.
func WithLimit(n int) Option {
	return optionFunc(func(c *config) error {
		if n < 1 || n > maxLimit {
			return invalid("WithLimit(%d): must be 1 to %d", n, maxLimit)
		}
		c.kind.Limit, c.kind.Places = n, max(c.kind.Places, 1)
		return nil
	})
}

// WithPlaces takes n places of WithLimit in one call, all or none, as one Lock. While it is the
// first waiter, nobody overtakes it with a wish for fewer.
func WithPlaces(n int) Option {
	return optionFunc(func(c *config) error {
		if n < 1 {
			return invalid("WithPlaces(%d): must be at least 1", n)
		}
		c.kind.Places = n
		return nil
	})
}

// Shared takes the lock as a reader: beside other readers, and while no exclusive lock is held. Each reader
// has a lease of its own. No reader passes a waiting writer, nor a writer a waiting reader; readers that
// stand together in the queue are let in together.
//
// With WithFencing all readers between two writers have the same Claim, whose token lies between theirs.
// (On etcd and ZooKeeper a reader that comes when all others have gone gets a greater one.)
// A reader that asks for the exclusive lock under its own context gets ErrDeadlock; one that asks for the
// shared lock again gets it at once, as with Reentrant.
func Shared() Option {
	return optionFunc(func(c *config) error { c.kind.Shared = true; return nil })
}

// ForTick makes Do run a job once for the moment at which it was planned, however many replicas ask.
// Give it the time from the schedule, not that of the clock; it counts to the millisecond.
//
// Do takes the lock "KEY:tick:TIME" and never waits for it. It returns ErrNotAcquired if the tick is running
// elsewhere, or if it or a later one has succeeded: that is, if the function has returned nil. A success is
// remembered for a day. After a failure or a death a replica that comes later runs the tick. So does
// one after a success that could not be recorded, which Do reports as ErrUnavailable after 30 seconds, or when the
// lock has ended. With WithWait, Do waits that long for a server that fails, as in a failover.
//
// Runs of different ticks do not exclude each other; take a lock inside the function for that. Other calls
// than Do refuse the option, because they cannot know of a success.
func ForTick(planned time.Time) Option {
	return optionFunc(func(c *config) error {
		if planned.IsZero() {
			return invalid("ForTick: the zero time")
		}
		c.tick, c.tickEvery = planned.Truncate(time.Millisecond), 0
		return nil
	})
}

// EachTick is ForTick for the multiple of d, in UTC, that is nearest by the server's clock. Replicas whose
// timers fire within half of d around a tick agree on it, whatever their own clocks say.
func EachTick(d time.Duration) Option {
	return optionFunc(func(c *config) error {
		if d < minTTL || d > maxTTL {
			return invalid("EachTick(%v): must be at least %v and at most %v", d, minTTL, maxTTL)
		}
		c.tick, c.tickEvery = time.Time{}, d
		return nil
	})
}

// WithAnnounce gives Lead a text that Leader shows to everybody, such as the address at which the leader
// is reached: UTF-8, at most 1 KiB. Other calls take no notice of it.
func WithAnnounce(text string) Option {
	return optionFunc(func(c *config) error {
		if len(text) > maxAnnouncement || !utf8.ValidString(text) {
			return invalid("WithAnnounce: %d bytes: must be UTF-8 of at most %d", len(text), maxAnnouncement)
		}
		c.announcement = text
		return nil
	})
}
