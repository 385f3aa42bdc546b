package redlock

import (
	"sync/atomic"
	"time"

	"github.com/holdfast-go/holdfast/store/clock"
)

// cutoff is the time from which some requests are of no use, so that those which are still queued need not be sent. Callers go at
// the pace of the nearest quorum, and the queue of a distant instance would otherwise grow without bound.
//
// The age of a request is no reason to drop it: a held lock needs each instance, in case another one fails.
//
// The zero value never passes. It is safe for concurrent use.
type cutoff struct {
	at atomic.Int64 // a clock.Instant
}

func (c *cutoff) passNow() { c.passAfter(0) }

func (c *cutoff) passAfter(d time.Duration) { c.passAt(clock.Early().Add(d)) }

func (c *cutoff) passAt(at clock.Instant) { c.at.Store(int64(at)) }

func (c *cutoff) hasPassed() bool {
	at := clock.Instant(c.at.Load())
	return at != 0 && clock.Early() >= at
}
