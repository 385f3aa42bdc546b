package nesting

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/fencing"
	"github.com/holdfast-go/holdfast/holdfasttest"
)

// horizon is how long a context or a key is watched. Everything in a tree happens before that.
const horizon = 3 * time.Minute

// world is one tree, and the processes that play it.
type world struct {
	nodes     []*node
	processes [2]process

	start  time.Time
	server *holdfasttest.Server
	rival  *holdfast.Locker // It waits for each key, to find out when that is free.
	gate   *fencing.Gate
	wg     sync.WaitGroup // It counts the goroutines of the tree, which all end within the horizon.

	// unmodeled says that a Reentrant call came after its root had ended, and so got a grant of its own.
	unmodeled atomic.Bool

	mu     sync.Mutex
	faults []string // These need no model.
}

// process is a Locker that may be stopped.
type process struct {
	locker *holdfast.Locker
	stopAt time.Duration // It may be never.
	grace  time.Duration // This is the time that Shutdown gets. With 0, Close is called.

	shutdown, closed time.Duration // These are recorded.
}

func newWorld(r *rand.Rand) *world {
	w := new(world)
	top := w.addNode(nil, withValue)
	w.grow(r, top, 0)
	w.grow(r, top, 0)
	for i := range w.processes {
		w.processes[i] = process{
			stopAt: pick(r, never, never, upTo(r, 20)), grace: pick(r, 0, upTo(r, 10)),
			shutdown: never, closed: never,
		}
	}
	return w
}

func (w *world) now() time.Duration { return time.Since(w.start) }

func (w *world) fault(format string, args ...any) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.faults = append(w.faults, fmt.Sprintf(format, args...))
}

// run plays the tree. It must be called on virtual time.
func (w *world) run(t *testing.T) {
	w.start = time.Now()
	logger := holdfast.WithLogger(slog.New(bugLog{slog.DiscardHandler, w}))
	w.rival, w.server = holdfasttest.New(logger)
	var err error
	w.gate, err = fencing.NewGate()
	require.NoError(t, err)
	for i := range w.processes {
		p := &w.processes[i]
		p.locker = w.server.Locker(logger)
		if p.stopAt != never {
			w.wg.Go(func() { w.stop(p) })
		}
	}
	w.begin(context.Background(), w.nodes[0])
	w.wg.Wait()
	for _, n := range w.nodes {
		if n.call != nil && n.began != never {
			n.call.validUntil = n.call.lock.ValidUntil().Sub(w.start)
		}
	}
	for _, l := range []*holdfast.Locker{w.processes[0].locker, w.processes[1].locker, w.rival} {
		_ = l.Close() // If it has been closed before, it may report the locks that it left then.
	}
	time.Sleep(6 * time.Second) // This is longer than any hold.
	if left := w.server.Locks(); len(left) > 0 {
		w.fault("keys are left: %v", left)
	}
}

func (w *world) stop(p *process) {
	time.Sleep(p.stopAt)
	if p.grace == 0 {
		p.closed = p.stopAt
		_ = p.locker.Close()
	} else {
		ctx, cancel := context.WithTimeout(context.Background(), p.grace)
		defer cancel()
		p.shutdown = p.stopAt
		if errors.Is(p.locker.Shutdown(ctx), context.DeadlineExceeded) {
			p.closed = p.stopAt + p.grace
		}
	}
	if took := w.now() - p.stopAt - p.grace; took > 5*time.Second {
		w.fault("Close took %v", took)
	}
}

// begin records that n has its context, and starts its children.
func (w *world) begin(ctx context.Context, n *node) {
	n.began = w.now()
	if deadline, ok := ctx.Deadline(); ok {
		n.deadline = deadline.Sub(w.start)
	}
	w.wg.Go(func() {
		select {
		case <-ctx.Done():
			n.done, n.cause = w.now(), context.Cause(ctx)
			if ctx.Err() == nil {
				w.fault("#%d is done, and has no error", n.id)
			}
		case <-time.After(horizon):
		}
	})
	for _, child := range n.children {
		w.wg.Go(func() {
			time.Sleep(child.after)
			if child.call != nil {
				w.playCall(ctx, child)
			} else {
				w.playContext(ctx, child)
			}
		})
	}
}

func (w *world) playContext(parent context.Context, n *node) {
	switch n.kind {
	case withCancel:
		ctx, cancel := context.WithCancel(parent)
		defer cancel()
		w.begin(ctx, n)
		time.Sleep(n.life)
	case withTimeout:
		ctx, cancel := context.WithTimeout(parent, n.life)
		defer cancel()
		w.begin(ctx, n)
		time.Sleep(n.life + time.Second)
	case withoutCancel:
		w.begin(context.WithoutCancel(parent), n)
	case custom:
		if parent.Err() != nil { // It would be alive for a moment, long after its parent.
			return
		}
		ctx, cancel := context.WithCancel(parent)
		defer cancel()
		w.begin(newCustomContext(ctx), n)
		time.Sleep(horizon + time.Second)
	case gate:
		w.playGate(parent, n)
	default:
		w.begin(context.WithValue(parent, n, n.id), n)
	}
}

// playGate runs n in a Gate. Two of three Gates see a newer token.
func (w *world) playGate(parent context.Context, n *node) {
	resource := strconv.Itoa(n.id)
	_ = w.gate.Do(parent, resource, 1, func(ctx context.Context) error {
		w.begin(ctx, n)
		time.Sleep(n.life)
		if n.id%3 > 0 {
			n.overtaken = w.now()
			w.wg.Go(func() { _ = w.gate.Enter(context.Background(), resource, 2) })
		}
		time.Sleep(time.Second)
		return nil
	})
}

type hourly struct{}

func (hourly) Next(t time.Time) time.Time { return t.Truncate(time.Hour).Add(time.Hour) }

func (w *world) playCall(ctx context.Context, n *node) {
	c := n.call
	l, opts := w.processes[c.locker].locker, c.options()
	work := func(ctx context.Context) error {
		if n.began != never { // Lead has won a second term.
			return nil
		}
		return w.work(ctx, n)
	}
	switch n.kind {
	case acquire:
		if k, err := l.Acquire(ctx, c.keys[0], opts...); err == nil {
			_ = work(k.Context())
			c.err = k.Release()
		}
	case acquireAll:
		if all, err := l.AcquireAll(ctx, c.keys, opts...); err == nil {
			_ = work(all.Context())
			c.err = all.Release()
		}
	case doAll:
		c.err = l.DoAll(ctx, c.keys, work, opts...)
	case onSchedule:
		c.err = l.Do(ctx, c.keys[0], work, append(opts, holdfast.OnSchedule(hourly{}))...)
	case eachTick:
		c.err = l.Do(ctx, c.keys[0], work, append(opts, holdfast.EachTick(time.Hour))...)
	case lead:
		c.err = l.Lead(ctx, c.keys[0], work, opts...)
	default:
		c.err = l.Do(ctx, c.keys[0], work, opts...)
	}
	if n.kind != lead && w.now() > c.released {
		w.fault("#%d returned %v after its work", n.id, w.now()-c.released)
	}
}

// work is what n does under its locks.
func (w *world) work(ctx context.Context, n *node) error {
	c := n.call
	if c.root != nil && holdfast.LockFrom(ctx).Owner() != c.root.call.lock.Owner() {
		w.unmodeled.Store(true)
		return nil
	}
	c.lock = holdfast.LockFrom(ctx)
	w.begin(ctx, n)
	if c.root == nil && n.kind != eachTick {
		w.watchKeys(c)
	}
	if c.loseAfter > 0 {
		// The loss is off the grid, because the model does not say whether it is noticed before a release at the same time.
		stop := make(chan struct{})
		defer close(stop)
		w.wg.Go(func() { w.loseKey(c, c.loseAfter+100*time.Millisecond, stop) })
	}
	var canceled <-chan struct{}
	if c.stops {
		canceled = ctx.Done()
	}
	select {
	case <-canceled:
		time.Sleep(c.linger)
	case <-time.After(n.life):
	}

	// These calls give the race detector something to find.
	_, _ = ctx.Deadline()
	_ = ctx.Err()
	c.released = w.now()
	return c.result
}

func (w *world) watchKeys(c *call) {
	c.free = make([]time.Duration, len(c.keys))
	for i, key := range c.keys {
		c.free[i] = never
		w.wg.Go(func() {
			_ = w.rival.Do(context.Background(), key, func(context.Context) error {
				c.free[i] = w.now()
				return nil
			}, holdfast.WithWait(horizon))
		})
	}
}

func (w *world) loseKey(c *call, after time.Duration, stop <-chan struct{}) {
	select {
	case <-stop:
	case <-time.After(after):
		if w.server.Lose(c.keys[len(c.keys)-1]) {
			c.lost = w.now()
		}
	}
}

// customContext is of a type that package context does not know, and hides its parent. A goroutine passes a cancellation on.
type customContext struct {
	parent context.Context
	done   chan struct{}
}

func newCustomContext(parent context.Context) context.Context {
	c := &customContext{parent: parent, done: make(chan struct{})}
	context.AfterFunc(parent, func() { close(c.done) })
	return c
}

func (c *customContext) Deadline() (time.Time, bool) { return c.parent.Deadline() }
func (c *customContext) Done() <-chan struct{}       { return c.done }
func (c *customContext) Value(key any) any           { return c.parent.Value(key) }

func (c *customContext) Err() error {
	select {
	case <-c.done:
		return c.parent.Err()
	default:
		return nil
	}
}

// bugLog turns each error in the log into a fault. The engine logs errors only for its own bugs and for panics.
type bugLog struct {
	slog.Handler
	w *world
}

func (h bugLog) Enabled(_ context.Context, level slog.Level) bool { return level >= slog.LevelError }

func (h bugLog) Handle(_ context.Context, r slog.Record) error {
	h.w.fault("logged: %s", strings.TrimPrefix(r.Message, "holdfast: "))
	return nil
}
