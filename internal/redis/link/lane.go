package link

import (
	"context"
	"errors"
	"runtime"
	"slices"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/holdfast-go/holdfast/internal/redis/clients"
	"github.com/holdfast-go/holdfast/internal/refusal"
)

const (
	// width is how many connections of a lane work at once while replies are prompt. More would
	// make the batches smaller, and most of a command's cost is its share of the system calls.
	width = 2

	// maxConns bounds the connections of a lane, slow ones included: a server that hangs must not
	// get one for each caller. Urgent commands may use urgentConns more.
	maxConns    = 12
	urgentConns = 2

	maxBatchArgs = 4096 // a connection that breaks fails the whole batch
	maxSpare     = 256  // requests kept for reuse
)

// The lanes of a Link.
const (
	ordinaryLane = iota
	renewalLane
)

// lane is a queue of requests, and the connections that serve it. It is guarded by Link.mu.
//
// Invariant: while a request waits, the lane has no room for another connection, or one is being made. A request that is
// abandoned while it waits is never sent.
type lane struct {
	urgent, ordinary []*request
	busy             []*conn
	lent             *conn // the next batch takes this one, see [Link.lendParked]
	preparing        int   // how many of the busy connections have not taken their requests yet
	prompt           int   // goroutines that send and that the monitor has not found slow
	gathering        int   // those of them that are about to take what waits
}

func (ln *lane) waiting() bool { return len(ln.urgent)+len(ln.ordinary) > 0 }

// first returns the request that is next.
func (ln *lane) first() *request {
	if len(ln.urgent) > 0 {
		return ln.urgent[0]
	}
	return ln.ordinary[0]
}

// keyFor returns the key of a request that depends on a busy connection, or "".
func (ln *lane) keyFor(c *conn) string {
	switch {
	case len(c.requests) > 0:
		return c.requests[0].key
	case ln.waiting():
		return ln.first().key
	}
	return ""
}

// dropEnded removes the requests that nobody waits for any more.
func (ln *lane) dropEnded() {
	ended := func(r *request) bool { return r.ended }
	ln.urgent, ln.ordinary = slices.DeleteFunc(ln.urgent, ended), slices.DeleteFunc(ln.ordinary, ended)
}

// hasRoom reports whether another connection may work. Those that are being made keep out only new ones, not one that is ready.
func (ln *lane) hasRoom(urgent, ready bool) bool {
	conns := len(ln.busy)
	if ready {
		conns -= ln.preparing
	}
	return ln.prompt < width && (conns < maxConns || (urgent && conns < maxConns+urgentConns))
}

// request is the commands of one caller. It is guarded by Link.mu.
type request struct {
	ctx     context.Context
	cmds    []redis.Cmder
	key     string        // on a Cluster: one of theirs
	first   bool          // it is not a repetition
	conn    *conn         // nil: it waits
	wake    chan struct{} // one element: it has ended
	ended   bool
	failure error       // why it has ended before its replies came
	looks   int         // of the monitor
	unwatch func() bool // nil: nobody watches ctx yet
}

// exchange sends commands once, and returns the first error; each has its own.
func (s *Sender) exchange(ctx context.Context, cmds []redis.Cmder, first bool) error {
	l, ln := s.link, s.lane
	if ctx.Err() != nil {
		return errAbandoned
	}
	now := time.Now()
	deadline, limited := ctx.Deadline()
	l.mu.Lock()
	r := l.newRequest(ctx, first)
	if l.onStall != nil {
		r.key = keyOf(cmds)
	}
	if limited && deadline.Sub(now) < slowLooks*lookEvery {
		l.watch(r)
	}
	l.monitor.set(lookEvery)
	// A new connection is left to another goroutine: a provider of credentials cannot be interrupted.
	free := len(l.idle) > 0 && !ln.waiting() && ln.hasRoom(s.urgent, true) && !l.isKeptForRenewals(ln)
	alone := s.direct || slices.ContainsFunc(cmds, uncopyable)
	if alone || (free && !s.joining) {
		r.cmds = append(r.cmds, cmds...)
		ln.prompt++
		r.conn = l.begin(ln, now)
		r.conn.requests, r.conn.noDial = append(r.conn.requests, r), !alone
		l.mu.Unlock()
		err := l.sendDirect(ln, r)
		if errors.Is(err, errUnfit) { // that connection is gone now
			return s.exchange(ctx, cmds, first)
		}
		return err
	}
	for _, cmd := range cmds {
		r.cmds = append(r.cmds, redis.NewCmd(ctx, cmd.Args()...))
	}
	if s.urgent {
		ln.urgent = append(ln.urgent, r)
	} else {
		ln.ordinary = append(ln.ordinary, r)
	}
	if ln.gathering == 0 {
		l.dispatch(ln)
	}
	l.mu.Unlock()
	return l.awaitBatch(r, cmds)
}

// sendDirect sends a request on the caller's goroutine. To hand it to another one and back costs two
// wake-ups, which is a third of a round trip on loopback.
func (l *Link) sendDirect(ln *lane, r *request) error {
	var broken error
	defer func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		r.ended = true
		if l.finish(ln, r.conn, broken) {
			ln.prompt--
		}
		l.recycle(r)
		l.dispatch(ln)
	}()
	broken = r.conn.send(r.ctx, r.cmds)
	if errors.Is(broken, errUnfit) {
		return broken
	}
	return clients.Spread(nil, r.cmds...)
}

// awaitBatch waits until r has ended, and copies its replies to cmds.
func (l *Link) awaitBatch(r *request, cmds []redis.Cmder) error {
	<-r.wake
	switch {
	case errors.Is(r.failure, errAbandoned):
		return errAbandoned
	case r.failure != nil:
		return fail(cmds, r.failure)
	}
	for i, cmd := range cmds {
		copyReply(cmd, r.cmds[i])
	}
	l.mu.Lock()
	l.recycle(r)
	l.mu.Unlock()
	return clients.Spread(nil, cmds...)
}

// dispatch starts a goroutine for the requests that wait, if there is room; mu is held.
func (l *Link) dispatch(ln *lane) {
	if l.needsSender(ln) {
		ln.prompt++
		ln.gathering++
		l.group.Start(func() { // ends when no request waits
			for l.sendBatch(ln) {
				runtime.Gosched() // most callers that were answered come back at once, and join the next
			}
		})
	}
}

// needsSender reports whether requests wait that a further connection could take; mu is held.
func (l *Link) needsSender(ln *lane) bool {
	return ln.waiting() && ln.hasRoom(len(ln.urgent) > 0, len(l.idle) > 0 || ln.lent != nil) && !l.awaitsConn(ln) && !l.isKeptForRenewals(ln)
}

// sendBatch sends what waits. It reports whether this goroutine still counts in ln.prompt, and so
// must go on.
func (l *Link) sendBatch(ln *lane) (more bool) {
	l.mu.Lock()
	ln.gathering--
	ln.prompt--
	if len(l.idle) == 0 { // no connection is made for requests that have ended
		ln.dropEnded()
	}
	if !l.needsSender(ln) {
		if ln.lent != nil {
			l.put(ln.lent, nil)
			ln.lent = nil
		}
		if l.lanes[ordinaryLane].waiting() { // it may have left a connection to renewals that no longer want it
			l.monitor.set(lookEvery)
		}
		l.mu.Unlock()
		return false
	}
	ln.prompt++
	c := l.begin(ln, time.Now())
	c.preparing = true
	ln.preparing++
	ctx := ln.first().ctx // for the handshake, if there is one
	l.monitor.set(lookEvery)
	l.mu.Unlock()

	broken := errExited
	defer func() {
		exited := errors.Is(broken, errExited)
		if exited && c.preparing {
			_ = l.takeWaiting(ln, c, errExited)
		}
		if exited {
			_ = fail(c.batch, errExited)
		}
		l.mu.Lock()
		defer l.mu.Unlock()
		if more = l.finish(ln, c, broken); more && exited {
			ln.prompt--
		}
		if !more || exited {
			l.dispatch(ln)
		} else {
			ln.gathering++
		}
	}()
	err := l.takeWaiting(ln, c, refusal.Contain(func() error { return c.prepare(ctx) }))
	if len(c.batch) > 0 {
		err = c.write(ctx, c.batch, err)
	}
	broken = err
	return
}

// takeWaiting gives the requests that wait to a connection whose preparation has ended with err, and returns why that is
// not ready. They are to fail with that error. It takes none if another connection can serve them.
func (l *Link) takeWaiting(ln *lane, c *conn, err error) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	c.preparing = false
	ln.preparing--
	if c.ctx.Err() != nil {
		err = context.Cause(c.ctx)
	}
	if errors.Is(err, errUnfit) || errors.Is(err, errAbandoned) || errors.Is(err, errSwitched) {
		return err
	}
	if isConnectError(err) && ln == &l.lanes[renewalLane] && l.lendParked() {
		return err
	}
	room := c.fill(&ln.urgent, maxBatchArgs)
	if len(ln.busy)-ln.preparing <= maxConns { // the others are kept for urgent commands
		c.fill(&ln.ordinary, room)
	}
	l.monitor.set(lookEvery)
	l.dispatch(ln)
	return err
}

var errExited = errors.New("a hook of the client has ended its goroutine")

// fill moves requests from a queue into the batch while there is room for their arguments, and
// returns what is left of that; mu is held.
func (c *conn) fill(queue *[]*request, room int) int {
	n := 0
	for ; n < len(*queue) && room > 0; n++ {
		if r := (*queue)[n]; !r.ended {
			r.conn, c.requests, c.batch = c, append(c.requests, r), append(c.batch, r.cmds...)
			room -= len(r.cmds) * len(r.cmds[0].Args())
		}
	}
	*queue = slices.Delete(*queue, 0, n)
	return room
}

// begin takes a connection for a lane; mu is held.
func (l *Link) begin(ln *lane, now time.Time) *conn {
	c := ln.lent
	ln.lent = nil
	if c == nil {
		c = l.take()
	}
	c.used, c.looks, c.noDial = now, 0, false
	ln.busy = append(ln.busy, c)
	return c
}

// finish ends the requests of a connection and gives it back. It reports whether the reply was
// prompt; mu is held.
func (l *Link) finish(ln *lane, c *conn, broken error) (prompt bool) {
	for _, r := range c.requests {
		r.end()
	}
	clear(c.requests)
	clear(c.batch)
	c.requests, c.batch = c.requests[:0], c.batch[:0]
	i := slices.Index(ln.busy, c)
	ln.busy = slices.Delete(ln.busy, i, i+1)
	if prompt = c.looks < slowLooks; prompt {
		l.roundTrip = 0
	} else {
		if c.endTest(); broken == nil {
			l.roundTrip = time.Since(c.used)
		}
		c.used = time.Now()
	}
	l.put(c, broken)
	for i := range l.lanes { // the other lane may be waiting for a connection
		if other := &l.lanes[i]; other != ln && other.gathering == 0 {
			l.dispatch(other)
		}
	}
	return prompt
}

// end wakes the caller, once; mu is held.
func (r *request) end() {
	if !r.ended {
		r.ended = true
		r.wake <- struct{}{}
	}
}

// newRequest returns an empty request; mu is held. A sync.Pool would carry channels from one bubble of
// testing/synctest into another.
func (l *Link) newRequest(ctx context.Context, first bool) (r *request) {
	if last := len(l.spare) - 1; last >= 0 {
		r, l.spare = l.spare[last], l.spare[:last]
	} else {
		r = &request{wake: make(chan struct{}, 1)}
	}
	r.ctx, r.first = ctx, first
	return r
}

// recycle keeps a request that has ended for reuse, unless its watcher may still run; mu is held.
func (l *Link) recycle(r *request) {
	if (r.unwatch == nil || r.unwatch()) && len(l.spare) < maxSpare {
		clear(r.cmds)
		*r = request{wake: r.wake, cmds: r.cmds[:0]}
		l.spare = append(l.spare, r)
	}
}

// A batch carries copies of commands, because a caller may give up and return while its command
// is under way. These kinds can be copied; others get a connection to themselves.
type (
	anyCmd  interface{ SetVal(any) }
	boolCmd interface{ SetVal(bool) }
)

func uncopyable(cmd redis.Cmder) bool {
	switch cmd.(type) {
	case anyCmd, boolCmd:
		return false
	}
	return true
}

func copyReply(to, from redis.Cmder) {
	var reply any
	switch from := from.(type) {
	case interface{ Val() any }:
		reply = from.Val()
	case interface{ Val() bool }:
		reply = from.Val()
	}
	err := from.Err()
	switch to := to.(type) {
	case anyCmd:
		to.SetVal(reply)
	case boolCmd:
		if to.SetVal(reply == true || reply == "OK" || reply == int64(1)); errors.Is(err, redis.Nil) {
			err = nil
		}
	}
	to.SetErr(err)
}
