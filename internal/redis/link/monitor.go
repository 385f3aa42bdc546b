package link

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/holdfast-go/holdfast/internal/refusal"
)

// To watch a context, or to set a timer, costs each command more than all else that this package
// does for it. So one timer looks at what is under way, and only what is slow gets watched.
const (
	lookEvery = 5 * time.Millisecond
	slowLooks = 2 // what the monitor has seen so often is slow

	// A connection that has worked and is silent is tested after a third of the time that its
	// command has, within these bounds.
	minPatience = 200 * time.Millisecond
	maxPatience = time.Second

	// stallTime is how long a reply may take before the primary is suspected to have changed.
	stallTime = 250 * time.Millisecond
)

var errAbandoned = errors.New("nobody waits for the reply")

// ErrSilent is the error of a command on a connection that was found dead. The server can be reached.
var ErrSilent = errors.New("no reply on a connection that had been idle, though a new one is answered")

// inspect is one look of the monitor.
func (l *Link) inspect() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.monitor.armed = false
	for i := range l.lanes {
		ln := &l.lanes[i]
		for _, c := range ln.busy {
			if l.isNowSlow(&c.looks) {
				ln.prompt--
				l.testLater(c)
				l.stall.set(stallTime)
			}
			l.watchSlow(c.requests)
		}
		l.watchSlow(ln.urgent)
		l.watchSlow(ln.ordinary)
		l.dispatch(ln)
	}
}

// isNowSlow counts a look, and reports whether it is the one that makes a thing slow; mu is held.
func (l *Link) isNowSlow(looks *int) bool {
	if *looks++; *looks < slowLooks {
		l.monitor.set(lookEvery)
	}
	return *looks == slowLooks
}

func (l *Link) watchSlow(requests []*request) {
	for _, r := range requests {
		if r.unwatch == nil && l.isNowSlow(&r.looks) {
			l.watch(r)
		}
	}
}

// watch ends a request when its context ends; mu is held. The connection is closed when nobody
// waits for it any more, which wakes a caller that reads from it.
func (l *Link) watch(r *request) {
	r.unwatch = context.AfterFunc(r.ctx, func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		if r.ended {
			return
		}
		r.failure = errAbandoned
		r.end()
		if r.conn != nil && !slices.ContainsFunc(r.conn.requests, func(r *request) bool { return !r.ended }) {
			r.conn.abandon()
		}
	})
}

// checkStalled looks for another primary while a reply is overdue. A server that has vanished
// sends no redirect.
func (l *Link) checkStalled() {
	epoch, stalled := l.epoch(), ""
	l.mu.Lock()
	l.stall.armed = false
	for i := range l.lanes {
		for _, c := range l.lanes[i].busy {
			if c.looks < slowLooks {
				continue
			}
			l.stall.set(stallTime)
			silence := time.Since(c.used)
			if silence >= stallTime {
				stalled = cmp.Or(l.lanes[i].keyFor(c), stalled)
			}
			switched := c.epoch.Load() != epoch || c.generation.Load() != l.generation.Load() || l.current() != l
			if silence >= maxPatience && switched {
				c.cancel(errSwitched)
			}
		}
	}
	l.mu.Unlock()
	if stalled != "" && l.onStall != nil {
		l.onStall(stalled)
	}
	l.group.Add()
	defer l.group.Done()
	l.rerouteStuck()
}

// testLater has a slow connection tested if it stays silent; mu is held.
func (l *Link) testLater(c *conn) {
	if c.endTest = func() {}; !c.proven || len(c.requests) == 0 || !c.requests[0].first {
		return
	}
	patience := maxPatience
	if deadline, ok := c.requests[0].ctx.Deadline(); ok {
		patience = min(patience, deadline.Sub(c.used)/3)
	}
	patience = max(patience, minPatience, 2*l.roundTrip)
	unanswered, answered := context.WithCancel(context.Background())
	timer := time.AfterFunc(patience-time.Since(c.used), func() { l.replace(unanswered, c) })
	c.endTest = func() {
		timer.Stop()
		answered()
	}
}

// replace tells a dead connection from a slow server: it is dead if a new one is answered first.
// Load balancers forget idle connections, and machines vanish, without a word.
func (l *Link) replace(unanswered context.Context, silent *conn) {
	l.group.Add()
	defer l.group.Done()
	l.mu.Lock()
	l.idle = slices.DeleteFunc(l.idle, func(c *conn) bool {
		stale := !c.used.After(silent.used)
		if stale {
			l.discard(c)
		}
		return stale
	})
	c := l.newConn()
	l.mu.Unlock()
	stop := context.AfterFunc(unanswered, c.abandon)
	defer time.AfterFunc(stallTime, func() { // no new connection may be possible
		if l.poolReplies() && unanswered.Err() == nil {
			silent.cancel(ErrSilent)
		}
	}).Stop()
	ping := redis.NewCmd(c.ctx, "ping")
	_ = c.send(context.Background(), []redis.Cmder{ping})
	if err := ping.Err(); !stop() || err != nil && !refusal.Has(err, "NOPERM") {
		c.close()
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	c.used = time.Now()
	if l.put(c, nil); unanswered.Err() == nil {
		silent.cancel(ErrSilent)
	}
}
