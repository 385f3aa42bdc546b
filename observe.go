package holdfast

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"time"

	"github.com/holdfast-go/holdfast/internal/contract"
	"github.com/holdfast-go/holdfast/internal/plain"
	"github.com/holdfast-go/holdfast/internal/refusal"
	"github.com/holdfast-go/holdfast/store/clock"
	"github.com/holdfast-go/holdfast/store/group"
)

// Observer is a set of functions that are told what happens to locks, to hang
// metrics on. Any may be nil. key is the one given to Acquire, without the prefix.
// They may be called from many goroutines at once.
// Acquired, Refused and Released are called in the goroutine of the call that
// they tell of; Renewed, RenewalFailed and Lost come from one goroutine beside
// the watchdog, in order, except that a loss found by Release or Detach is told by it; so
// does Released when the background has made up for a Release that got no answer. A
// slow function delays those, and the calls that it is called by, never the
// watchdog; when too many wait, renewals go untold. A panic in one is caught and
// logged. None may wait for Locker.Close, which waits for them: leave that to another goroutine.
type Observer struct {
	// Acquired: an Acquire, TryAcquire or Attach got the lock, after wait. attempts counts the
	// calls that asked for it, those that kept a place in the queue included.
	Acquired func(key string, wait time.Duration, attempts int)

	// Refused: one of these ended without the lock, but not for ErrInvalid.
	Refused func(key string, err error)

	// RefusedAfter is Refused with the time that the call has taken, so that a histogram of waits
	// also has those that ended badly. Both are called if both are set.
	RefusedAfter func(key string, wait time.Duration, err error)

	Renewed       func(key string)
	RenewalFailed func(key string, err error) // not the end: it is tried again while validity lasts
	Lost          func(key string, err error) // err has the reason, a *LostError

	// Released, once for each lock: a Release or Detach got a definite answer, also that
	// the lock had been lost. hold counts from the grant. Lost may come before or after.
	Released func(key string, hold time.Duration)
}

// guard runs an observer function, whose panic must not end the process.
func (c *config) guard(key string, fn func()) {
	defer func() {
		if p := recover(); p != nil {
			defer func() { _ = recover() }() // the log handler may be what panics
			c.log().Error("holdfast: observer panicked", "key", key, "panic", p)
		}
	}()
	fn()
}

func (c *config) log() *slog.Logger {
	if c.logger != nil {
		return c.logger
	}
	return slog.Default()
}

func (c *config) acquired(key string, start clock.Instant, attempts int) {
	if f := c.observer.Acquired; f != nil {
		c.guard(key, func() { f(key, clock.Now().Sub(start), attempts) })
	}
}

func (c *config) refused(key string, start clock.Instant, err error) {
	if f := c.observer.RefusedAfter; f != nil {
		c.guard(key, func() { f(key, clock.Now().Sub(start), err) })
	}
	if f := c.observer.Refused; f != nil {
		c.guard(key, func() { f(key, err) })
	}
}

func (c *config) renewed(key string) {
	if f := c.observer.Renewed; f != nil {
		c.guard(key, func() { f(key) })
	}
}

func (c *config) renewalFailed(key string, err error) {
	if f := c.observer.RenewalFailed; f != nil {
		c.guard(key, func() { f(key, err) })
	}
}

func (c *config) released(key string, since clock.Instant) {
	if f := c.observer.Released; f != nil {
		c.guard(key, func() { f(key, clock.Now().Sub(since)) })
	}
}

// warn logs: a deferred Release throws its error away, and nobody may miss this.
func (c *config) warn(key, owner, msg string, err error) {
	c.guard(key, func() {
		c.log().LogAttrs(context.Background(), slog.LevelWarn, "holdfast: "+msg,
			slog.String("key", key), slog.String("owner", owner), slog.Any("error", plain.Error(err)))
	})
}

func (c *config) lost(key string, err error) {
	if f := c.observer.Lost; f != nil {
		c.guard(key, func() { f(key, err) })
	}
}

// maxPendingEvents is how many renewals may wait to be told; losses always may.
const maxPendingEvents = 1024

// notifier tells events of the watchdog on a goroutine of its own, which lives
// while there is something to tell. So no observer and no log handler can delay
// a renewal or a loss.
type notifier struct {
	mu      sync.Mutex
	queue   []func()
	running bool
}

// tell queues fn. One that may be dropped is dropped when too many wait.
func (n *notifier) tell(g *group.Group, droppable bool, fn func()) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if droppable && len(n.queue) >= maxPendingEvents {
		return
	}
	n.queue = append(n.queue, fn)
	if !n.running {
		n.running = true
		g.Start(func() { n.run(g) }) // ends when the queue is empty
	}
}

func (n *notifier) run(g *group.Group) {
	for n.next(g) {
	}
}

// next tells one event, and reports whether there was one. A function that ends
// the goroutine (runtime.Goexit, by a test's FailNow) does not end the others.
func (n *notifier) next(g *group.Group) (more bool) {
	n.mu.Lock()
	if len(n.queue) == 0 {
		n.queue, n.running = nil, false
		n.mu.Unlock()
		return false
	}
	fn := n.queue[0]
	n.queue[0] = nil
	n.queue = n.queue[1:]
	n.mu.Unlock()
	defer func() {
		if !more {
			g.Start(func() { n.run(g) }) // ends when the queue is empty
		}
	}()
	fn()
	return true
}

// warnings keeps the log short when many locks meet the same fate.
type warnings struct {
	mistakes sync.Map // the options that warnOfMistakes has logged

	mu      sync.Mutex
	counts  map[string]int // by message, since the first of this second
	silence clock.Instant  // when that was logged; 0: never
}

const (
	// Of one kind of warning so many are logged in a second. One more line counts the rest.
	maxWarnings = 10
	sumUpAfter  = time.Second

	// Waiters without a limit hear nothing of a server that cannot be reached, such as one whose name is
	// wrong. That is logged, once for all of them.
	silenceLogged = attemptLimit
	silenceAgain  = 10 * time.Minute

	// maxRetryGap is the longest wait between two failed attempts that count as one outage. After a longer
	// one, in a queue, the server may have answered others in the meantime.
	maxRetryGap = silenceLogged * 3 / 2
)

func (w *warnings) warn(k *Lock, msg string, err error) {
	w.mu.Lock()
	w.counts[msg]++
	n := w.counts[msg]
	w.mu.Unlock()
	if n == 1 {
		time.AfterFunc(sumUpAfter, func() { w.sumUp(k.config, msg) })
	}
	if n <= maxWarnings {
		k.config.warn(k.Key(), k.owner, msg, err)
	}
}

func (w *warnings) sumUp(cfg *config, msg string) {
	w.mu.Lock()
	more := w.counts[msg] - maxWarnings
	delete(w.counts, msg)
	w.mu.Unlock()
	if more > 0 {
		cfg.guard("", func() { cfg.log().Warn("holdfast: "+msg+": the same for more locks", "count", more) })
	}
}

// outage tracks for how long the attempts of one waiter have been failing. Its last answered attempt does not
// tell that: a waiter makes none while heartbeats or messages show that the lock is held.
type outage struct {
	since       clock.Instant // when the first of the failed attempts began
	lastFailure clock.Instant
}

// beforeAttempt restarts the count, unless the attempt is a retry of one that has just failed.
func (o *outage) beforeAttempt(lastFailed bool) {
	now := clock.Early()
	if !lastFailed || now.Sub(o.lastFailure) > maxRetryGap {
		o.since = now
	}
}

// warnOfSilence logs that the waiters for key have heard nothing since then, if that is long ago, or
// that a slot migration has blocked them.
func (l *Locker) warnOfSilence(cfg *config, key string, since clock.Instant, err error) {
	w, now := &l.warnings, clock.Now()
	w.mu.Lock()
	defer w.mu.Unlock()
	if errors.Is(err, contract.ErrLogged) || now.Sub(since) < silenceLogged || w.silence != 0 && now.Sub(w.silence) < silenceAgain {
		return
	}
	w.silence = now
	msg := "holdfast: no answer from the server; Acquire keeps trying until its context ends: " +
		"check the address, and limit the wait by WithWait"
	if refusal.Migrating(err) {
		msg = "holdfast: a slot migration blocks the lock; Acquire and Lead keep trying until the slot is closed: " +
			"finish the resharding"
	}
	l.notify.tell(&l.group, false, func() {
		defer func() { _ = recover() }() // of the log handler
		cfg.log().Warn(msg,
			"key", strings.TrimPrefix(key, cfg.prefix), "for", now.Sub(since).Round(time.Second), "error", plain.Error(err))
	})
}

// warnOfLongHold logs, once, that a lock has used up four fifths of the cap on its hold; l.mu is held.
func (l *Locker) warnOfLongHold(k *Lock, now clock.Instant) {
	held, left := now.Sub(k.since), k.holdEnd.Sub(now)
	if k.warned || left > max(held/4, k.renewEvery()) {
		return
	}
	k.warned = true
	err := fmt.Errorf("held for %v, and its context ends in %v: WithMaxHold sets another cap than %v",
		held.Round(time.Millisecond), left.Round(time.Millisecond), held+left)
	l.notify.tell(&l.group, true, func() { l.warnings.warn(k, "lock held for long", err) })
}

// warnOfMistakes logs what is suspicious about the options of a call, once for each option.
func (l *Locker) warnOfMistakes(cfg *config) {
	for _, m := range cfg.mistakes {
		if _, warned := l.warnings.mistakes.LoadOrStore(m.option, true); !warned {
			cfg.guard("", func() { cfg.log().Warn("holdfast: " + m.option + " is probably a mistake: " + m.advice) })
		}
	}
}
