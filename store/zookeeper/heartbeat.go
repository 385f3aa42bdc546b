package zookeeper

import (
	"time"

	"github.com/go-zookeeper/zk"
)

// maintain is the goroutine that keeps the session alive, and finds out when a server does not answer.
func (l *link) maintain() {
	authenticated := 0
	for {
		l.mu.Lock()
		c, changed := l.current, l.changed
		l.mu.Unlock()
		if c == nil {
			select {
			case <-changed:
				restarted := l.restart()
				if restarted {
					authenticated = 0
				}
			case <-l.ctx.Done():
				return
			}
			continue
		}
		if l.authenticate(c, &authenticated) {
			l.heartbeat(c)
		}
		select {
		case <-c.gone:
		case <-l.ctx.Done():
			return
		}
	}
}

// authenticate tells the server who we are. The client repeats on each new connection what has
// succeeded once; done counts that. Then requests may be sent.
func (l *link) authenticate(c *connection, done *int) bool {
	for ; *done < len(l.auths); *done++ {
		a := l.auths[*done]
		if err := c.sendOrHangUp(func(client *zk.Conn) error { return client.AddAuth(a.scheme, a.data) }); err != nil {
			l.setFailure(err)
			return false
		}
	}
	if err := l.watchAnchor(c); err != nil {
		l.setFailure(err)
		_ = c.Close() // another connection may do better
		return false
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.current == c {
		l.open, l.failure = true, nil
		l.broadcast()
	}
	return true
}

// watchAnchor sees to it that the client watches the anchor.
func (l *link) watchAnchor(c *connection) error {
	l.mu.Lock()
	has := l.anchor != nil
	l.mu.Unlock()
	if has {
		return nil
	}
	var event <-chan zk.Event
	err := c.sendOrHangUp(func(client *zk.Conn) (err error) {
		_, _, event, err = client.ExistsW(anchor)
		return err
	})
	l.mu.Lock()
	defer l.mu.Unlock()
	if err == nil && l.session == c.session {
		l.anchor = event
	}
	return err
}

// heartbeat lets the server hear of us until the connection ends.
func (l *link) heartbeat(c *connection) {
	ticker := time.NewTicker(c.timeout / heartbeats)
	defer ticker.Stop()
	for {
		select {
		case <-ticker.C:
		case <-c.gone:
			return
		case <-l.ctx.Done():
			return
		}
		_ = c.sendOrHangUp(func(client *zk.Conn) error {
			// Ask for a node that does not exist: from 3.8.4 and 3.9.2 on, asking for any other needs the permission to read it.
			_, _, err := client.Exists(anchor)
			return err
		})
	}
}

// sendOrHangUp makes a request, and ends the connection when no answer comes: the client would wait
// longer than locks can.
func (c *connection) sendOrHangUp(request func(*zk.Conn) error) error {
	deadline := time.AfterFunc(3*c.timeout/heartbeats, func() { _ = c.Close() })
	defer deadline.Stop()
	return c.send(false, request)
}
