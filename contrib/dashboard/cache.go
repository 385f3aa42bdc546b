package dashboard

import (
	"context"
	"sync"
	"time"
)

// cache shares each reading of the store among all viewers. Only a viewer's request starts a reading, and
// at most one is in flight.
type cache struct {
	read func() *state

	mu       sync.Mutex
	latest   *state
	inFlight chan struct{} // closed when the reading ends; nil if there is none
	outdated bool          // the store was changed after the latest reading began
}

// get returns a state that has not expired, or the error of ctx.
func (c *cache) get(ctx context.Context) (*state, error) {
	for {
		s, done := c.currentOrInFlight()
		if s != nil {
			return s, nil
		}
		select {
		case <-done:
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}

// currentOrInFlight returns the latest state if it is current. If not, it returns a channel that is closed
// when there is a newer one.
func (c *cache) currentOrInFlight() (*state, <-chan struct{}) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.inFlight != nil {
		return nil, c.inFlight
	}
	if c.latest != nil && !c.outdated && time.Now().Before(c.latest.expires) {
		return c.latest, nil
	}
	c.inFlight, c.outdated = make(chan struct{}), false
	go c.refresh() // ends with the timeouts of the reading; no viewer cancels it, because others may wait for it
	return nil, c.inFlight
}

func (c *cache) refresh() {
	s := c.read()
	c.mu.Lock()
	defer c.mu.Unlock()
	close(c.inFlight)
	c.latest, c.inFlight = s, nil
}

// invalidate discards the latest reading, and the one in flight.
func (c *cache) invalidate() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.outdated = true
}
