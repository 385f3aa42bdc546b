package zookeeper

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/go-zookeeper/zk"

	"github.com/holdfast-go/holdfast/store/clock"
)

// What may be believed of a session?
//
// The leader alone ends it, when it has not heard of it for its timeout. But it hears of it from
// the member that the client talks to, which tells it twice a tick whom it has heard; and a
// member that is cut off from the leader goes on answering reads and pings for several ticks.
// So no answer of a member says that the session lives on.
//
// A write does: the leader has checked the session, and a majority has agreed. It came to the
// leader behind all that the member had told before. So when a write has succeeded, the leader
// has heard of every request that was answered a tick before the write was sent, and the session
// lives at least for its timeout from when the latest of those was sent. A new leader gives every
// session its whole timeout, which is more.
//
// (In the server's source: SessionTrackerImpl and ExpiryQueue, Leader.lead, LearnerHandler for
// PING, Learner.ping, LearnerSessionTracker, and checkSession in PrepRequestProcessor.)

// heartbeats is how many requests a session gets within its timeout, at least.
const heartbeats = 12

// touch is a request that was answered.
type touch struct{ sent, answered clock.Instant }

// send makes a request and notes what its answer proves: of a write also that the whole
// ensemble has agreed.
func (c *connection) send(write bool, request func(*zk.Conn) error) error {
	l := c.link
	l.mu.Lock()
	conn := l.zk
	l.mu.Unlock()
	sent := clock.Early()
	if err := request(conn); err != nil {
		return classify(err)
	}
	answered := clock.Now()
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.session != c.session {
		return errNewSession // nobody knows in which it was done
	}
	if l.current != c {
		return nil
	}
	if n := len(c.touches); sent > c.touches[n-1].sent.Add(c.timeout/(4*heartbeats)) { // else they would be many
		// Drop the touches that are too old to prove anything. Otherwise only a write would, and an idle connection would grow.
		c.touches = slices.DeleteFunc(c.touches, func(t touch) bool { return c.until(t) < sent })
		c.touches = append(c.touches, touch{sent, answered})
	}
	if write {
		c.wrote(sent)
	}
	return nil
}

// wrote notes what a write that was sent at sent has proved; mu is held.
func (c *connection) wrote(sent clock.Instant) {
	for i, t := range slices.Backward(c.touches) {
		if t.answered.Add(c.link.tick) <= sent {
			c.link.aliveUntil = max(c.link.aliveUntil, c.until(t))
			c.touches = slices.Delete(c.touches, 0, i)
			return
		}
	}
}

// until is how long the session lives if the leader has heard of t.
func (c *connection) until(t touch) clock.Instant {
	return t.sent.Add(c.timeout - c.link.drift(c.timeout))
}

// maxTTL returns the longest lease that a session with this timeout can carry: a write must find
// a request in time that is old enough for the leader to have heard of it.
func (l *link) maxTTL(timeout time.Duration) time.Duration {
	return timeout - 2*timeout/heartbeats - l.tick - l.drift(timeout)
}

// timeoutFor returns a timeout that carries a lease of length ttl.
func (l *link) timeoutFor(ttl time.Duration) time.Duration {
	timeout := ttl + l.tick
	for l.maxTTL(timeout) < ttl { // drift is less than half of it, so this ends
		timeout += timeout/50 + 1
	}
	return timeout
}

// checkTTL refuses a lease that the session cannot carry.
func (c *connection) checkTTL(ttl time.Duration) error {
	if most := c.link.maxTTL(c.timeout); ttl > most {
		return invalid("a TTL of %v is longer than the %v that a session timeout of %v allows: use a shorter TTL, or raise maxSessionTimeout of the ensemble", ttl, most.Round(time.Millisecond), c.timeout)
	}
	return nil
}

// proveAlive sees to it that the session lives until end, by writes that prove it. There is
// something to wait for only if nothing was heard for a while, as after a pause of this process.
func (c *connection) proveAlive(ctx context.Context, end clock.Instant, write func(*zk.Conn) error) error {
	l := c.link
	for {
		l.mu.Lock()
		if l.current != c {
			l.mu.Unlock()
			return zk.ErrConnectionClosed
		}
		if l.aliveUntil >= end {
			l.mu.Unlock()
			return nil
		}
		pause := c.timeout / (4 * heartbeats) // then the write counts as a touch, too
		for _, t := range c.touches {
			if c.until(t) >= end {
				pause = t.answered.Add(l.tick).Sub(clock.Now())
				break
			}
		}
		l.mu.Unlock()
		if err := sleep(ctx, c, pause); err != nil {
			return err
		}
		if err := c.send(true, write); err != nil {
			return err
		}
	}
}

// sleep waits for d, unless ctx or the connection ends.
func sleep(ctx context.Context, c *connection, d time.Duration) error {
	if d <= 0 {
		return nil
	}
	select {
	case <-time.After(d):
		return nil
	case <-ctx.Done():
		return fmt.Errorf("ZooKeeper has not yet confirmed that the session is still alive: %w", ctx.Err())
	case <-c.gone:
		return zk.ErrConnectionClosed
	}
}
