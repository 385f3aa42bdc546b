package link

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/holdfast-go/holdfast/internal/redis/script"
	"github.com/holdfast-go/holdfast/internal/refusal"
)

// Whenever the user's client can reach a server, a Link must too. So no request depends on a new connection. It stays in
// its lane while one is being made, and if that is slow it takes the first of these ways that works:
//   - the connection that the new one is to replace;
//   - the client's pool, if that replies (borrow.go);
//   - another Link, if the Cluster now has the key elsewhere (route.go).
//
// The new connection is finished all the same.

const (
	// redialEvery is how long a connection that is being made keeps its lane from beginning another.
	redialEvery = 500 * time.Millisecond

	// reuseOutdatedFor is how long an outdated connection is used again before the next attempt to replace it.
	reuseOutdatedFor = 5 * time.Second
)

var (
	errPoolIsFaster = &connectError{error: errors.New("no new connection yet")}
	errKeyHasMoved  = &connectError{error: errors.New("no new connection, and the key has moved to another server"), inDial: true}
)

// awaitsConn reports whether a lane should wait for a connection that is being made, and not begin another; mu is held.
func (l *Link) awaitsConn(ln *lane) bool {
	return len(l.idle) == 0 && slices.ContainsFunc(ln.busy, func(c *conn) bool { return c.preparing && time.Since(c.used) < redialEvery })
}

// park keeps an outdated connection until its successor works; mu is held.
func (l *Link) park(c *conn) {
	l.discardParked()
	l.parked = c
	l.reaper.set(spareTime)
}

func (l *Link) discardParked() {
	if l.parked != nil {
		l.discard(l.parked)
		l.parked = nil
	}
}

// unpark puts the outdated connection back to work; mu is held.
func (l *Link) unpark() {
	c := l.parked
	c.outdated, c.reuseUntil, c.connectsAtUnpark = false, time.Now().Add(reuseOutdatedFor), l.connects.Load()
	l.idle, l.parked = append(l.idle, c), nil
}

// stuckRequests returns the requests that have waited too long for a new connection. After the end of the Link's
// context it gives up connections that nobody waits for. mu is held.
func (l *Link) stuckRequests(ln *lane) []*request {
	ln.dropEnded()
	stuck := false
	for _, c := range ln.busy {
		if c.preparing && !ln.waiting() && l.ctx.Err() != nil {
			c.abandon()
		}
		stuck = stuck || (c.preparing && time.Since(c.used) >= stallTime)
	}
	if !stuck {
		return nil
	}
	return slices.Concat(ln.urgent, ln.ordinary)
}

// rerouteStuck is called again and again while requests wait for a new connection.
func (l *Link) rerouteStuck() {
	l.mu.Lock()
	stuck := slices.Concat(l.stuckRequests(&l.lanes[0]), l.stuckRequests(&l.lanes[1]))
	if len(stuck) > 0 && l.parked != nil {
		l.unpark()
		stuck = nil
	}
	keys := make(map[string]bool) // whether they have moved
	for _, r := range stuck {
		keys[r.key] = false
	}
	for i := range l.lanes {
		l.dispatch(&l.lanes[i])
	}
	l.mu.Unlock()
	if len(stuck) == 0 {
		return
	}
	if l.hasMoved != nil {
		for key := range keys {
			keys[key] = l.hasMoved(key)
		}
		l.failWaiting(errKeyHasMoved, func(r *request) bool { return keys[r.key] })
	}
	if l.poolReplies() {
		l.failWaiting(errPoolIsFaster, func(*request) bool { return true })
	}
}

// failWaiting ends some of the requests that wait in the lanes. They have not been sent.
func (l *Link) failWaiting(err error, which func(*request) bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for i := range l.lanes {
		for _, r := range slices.Concat(l.lanes[i].urgent, l.lanes[i].ordinary) {
			if !r.ended && which(r) {
				r.failure = err
				r.end()
			}
		}
	}
}

// poolReplies reports whether an idle connection of the client's pool works. It may lead to a machine that has vanished,
// so it is tested before a command is trusted to it.
func (l *Link) poolReplies() bool {
	if l.client.PoolStats().IdleConns == 0 || !l.testingPool.CompareAndSwap(false, true) {
		return false
	}
	defer l.testingPool.Store(false)
	ctx, cancel := context.WithTimeout(l.ctx, maxPatience)
	defer cancel()
	err := poolConn{link: l}.Process(ctx, &script.Single{Cmd: redis.NewCmd(ctx, "ping")})
	return err == nil || refusal.Has(err, "NOPERM")
}
