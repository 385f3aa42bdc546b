package link

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/holdfast-go/holdfast/internal/redis/clients"
	"github.com/holdfast-go/holdfast/internal/refusal"
	"github.com/holdfast-go/holdfast/store/clock"
)

// Whenever the user's client can reach a server, a Link must too. So no request depends on a new connection. It stays in
// its lane while one is being made, and if that is slow it takes the first of these ways that works:
//   - for renewals, the connection that the new one is to replace. It may lead to a former primary, so it takes no locks;
//   - the client's pool, if that replies (borrow.go);
//   - another Link, if the Cluster now has the key elsewhere (route.go).
//
// The new connection is finished all the same.

const (
	// redialEvery is how long a connection that is being made keeps its lane from beginning another.
	redialEvery = 750 * time.Millisecond

	// handshakeLimit is how much longer than the dial's timeout a connection may take. Those that hang must not fill a lane.
	handshakeLimit = 3 * time.Second
)

var (
	errHandshakeHangs = &connectError{error: fmt.Errorf("setting up a connection: %w", os.ErrDeadlineExceeded)}
	errPoolIsFaster   = &connectError{error: errors.New("no new connection yet")}
	errKeyHasMoved    = &connectError{error: errors.New("no new connection, and the key has moved to another server"), inDial: true}
)

// awaitsConn reports whether a lane should wait for a connection that is being made, and not begin another; mu is held.
func (l *Link) awaitsConn(ln *lane) bool {
	return len(l.idle) == 0 && ln.lent == nil && slices.ContainsFunc(ln.busy, func(c *conn) bool { return c.preparing && time.Since(c.used) < redialEvery })
}

// park keeps an outdated connection until its successor works; mu is held.
func (l *Link) park(c *conn) {
	l.discardParked()
	c.lent, l.parked = false, c
	l.reaper.set(spareTime)
}

func (l *Link) discardParked() {
	if l.parked != nil {
		l.discard(l.parked)
		l.parked = nil
	}
}

// lendParked gives the outdated connection to the renewals that wait, and reports whether it has; mu is held.
func (l *Link) lendParked() bool {
	c, ln := l.parked, &l.lanes[renewalLane]
	if ln.lent != nil || !ln.waiting() || !ln.hasRoom(false, true) || !l.mayRenewOn(c) {
		return false
	}
	c.lent, ln.lent, l.parked = true, c, nil
	l.dispatch(ln)
	return true
}

// mayRenewOn reports whether an outdated connection exists, and the Sentinels have named no other server since it was made.
func (l *Link) mayRenewOn(parked *conn) bool { return parked != nil && parked.addr == l.addr() }

// isKeptForRenewals reports whether the only idle connection must be left to renewals that wait; mu is held.
func (l *Link) isKeptForRenewals(ln *lane) bool {
	renewals := &l.lanes[renewalLane]
	return ln != renewals && len(l.idle) == 1 && renewals.waiting() && renewals.hasRoom(false, true)
}

// stuckRequests returns the requests that have waited too long for a new connection. It gives up connections that
// take too long, and after the end of the Link's context those that nobody waits for. mu is held.
func (l *Link) stuckRequests(ln *lane) []*request {
	ln.dropEnded()
	stuck, unwanted := false, !ln.waiting() && l.ctx.Err() != nil
	for _, c := range ln.busy {
		if !c.preparing {
			continue
		}
		age := time.Since(c.used)
		if unwanted {
			c.abandon()
		}
		if age >= max(l.dialTimeout(), defaultTimeout)+handshakeLimit {
			c.cancel(errHandshakeHangs)
		}
		stuck = stuck || age >= stallTime
	}
	if !stuck {
		return nil
	}
	return slices.Concat(ln.urgent, ln.ordinary)
}

// rerouteStuck is called again and again while requests wait for a new connection.
func (l *Link) rerouteStuck() {
	l.mu.Lock()
	stuck, renewals := l.stuckRequests(&l.lanes[ordinaryLane]), l.stuckRequests(&l.lanes[renewalLane])
	if len(renewals) > 0 && !l.lendParked() {
		stuck = append(stuck, renewals...)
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
	asked := clock.Now()
	ctx, cancel := context.WithTimeout(l.ctx, maxPatience)
	defer cancel()
	select {
	case l.poolTest <- struct{}{}:
		defer func() { <-l.poolTest }()
	case <-ctx.Done():
		return false
	}
	if l.poolRepliedAt >= asked { // to another caller, meanwhile
		return true
	}
	if l.client.PoolStats().IdleConns == 0 {
		return false
	}
	err := poolConn{link: l}.Process(ctx, &clients.OnceCmd{Cmd: redis.NewCmd(ctx, "ping")})
	if err != nil && !refusal.Has(err, "NOPERM") {
		return false
	}
	l.poolRepliedAt = clock.Now()
	return true
}
