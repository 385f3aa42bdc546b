package holdfast

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"time"
)

var errDead = errors.New("connection refused")

// storeFault stands between a fakeStore and its server. It may run the call, and returns the error of the answer.
// Unless it looks at the call's context it imitates a store that ignores that. Delays are of virtual time.
type storeFault func(c *fakeCall) error

// failWith answers err, and the server sees nothing.
func failWith(err error) storeFault {
	return func(*fakeCall) error { return err }
}

// loseReply fails a call that the server has run.
func loseReply(c *fakeCall) error {
	_ = c.run()
	return errors.New("broken pipe")
}

// leftOfLease says of a grant that an earlier attempt has taken the lock, and that d is left.
func leftOfLease(d time.Duration) storeFault {
	return func(c *fakeCall) error {
		err := c.run()
		c.grant.Left = d
		return err
	}
}

func delayRequest(d time.Duration) storeFault {
	return func(c *fakeCall) error {
		time.Sleep(d)
		return c.run()
	}
}

func delayReply(d time.Duration) storeFault {
	return func(c *fakeCall) error {
		defer time.Sleep(d)
		return c.run()
	}
}

// nextCalls limits a fault to n calls.
func nextCalls(n int32, fault storeFault) storeFault {
	var calls atomic.Int32
	return func(c *fakeCall) error {
		if calls.Add(1) > n {
			return c.run()
		}
		return fault(c)
	}
}

// gate holds up whoever waits at it until it is opened, at the end of the test at
// the latest.
type gate struct{ open, wait func() }

func newGate(t *testing.T) gate {
	ctx, cancel := context.WithCancel(t.Context())
	return gate{open: cancel, wait: func() { <-ctx.Done() }}
}

func (g gate) holdRequest(c *fakeCall) error {
	g.wait()
	return c.run()
}

func (g gate) holdReply(c *fakeCall) error {
	defer g.wait()
	return c.run()
}

// holdAndFail keeps a call from the server, and fails it when the gate opens.
func (g gate) holdAndFail(*fakeCall) error {
	g.wait()
	return errDead
}
