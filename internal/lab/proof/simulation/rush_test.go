package simulation

import (
	"slices"
	"time"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/internal/lab/proof/simulation/fleet"
	"github.com/holdfast-go/holdfast/internal/lab/proof/simulation/judge"
	"github.com/holdfast-go/holdfast/internal/lab/proof/simulation/world"
	"github.com/holdfast-go/holdfast/internal/redis/script"
	"github.com/holdfast-go/holdfast/lua"
)

// This file lets faults hit a key that is overloaded, so that its waiters are making last calls. It runs on virtual time.

const (
	// Each history whose seed is a multiple of rushEvery has rushes.
	rushEvery = 8

	// At rushDistance from the server, more than one wait of a rush ends in each round trip.
	rushDistance = 3 * ms
)

// lastCalls is what the servers have seen of last calls.
type lastCalls struct {
	ran  int
	kept map[string]bool // These owners have kept a lock by one.
}

func (c *lastCalls) note(text string, args []string, reply any) {
	if text != lua.LastWait && text != lua.LastEnter {
		return
	}
	c.ran++
	if code := script.Field[int64](reply, 0); code == 1 || code == 2 {
		owner := args[0]
		c.kept[owner] = true
	}
}

// involves reports whether a hold of the finding has begun with a last call.
func (c *lastCalls) involves(f judge.Finding) bool {
	return slices.ContainsFunc(f.Holds, func(h *judge.Hold) bool { return c.kept[h.Lock.Owner()] })
}

// beginRush overloads a key, if the history has rushes. It returns in the middle of the rush, when the fault is to strike.
func (h *history) beginRush(d world.Dice) {
	if h.hasTimeouts {
		h.beginTimeouts(d)
	}
	if !h.rushes {
		return
	}
	const key, wait, work, length = "sale", 100 * ms, 20 * ms, 700 * ms
	h.fault("rush")
	kind := world.Pick(d, []struct {
		share judge.Share
		opts  []holdfast.Option
	}{
		{judge.Whole, nil},
		{judge.Whole, []holdfast.Option{holdfast.WithFencing()}},
		{judge.Whole, []holdfast.Option{holdfast.WithFencing(), holdfast.WithoutRenewal()}},
		{judge.Half, []holdfast.Option{holdfast.WithFencing()}},
	}...)
	request := fleet.Hold(key, kind.share, wait, work, kind.opts...).Run
	for range 2 {
		if p := h.fleet.Pick(d); p != nil {
			p.Run(d.Fork(), fleet.Requests(request, 8*ms, length))
		}
	}

	// A later caller finds out whether the rush has left the lock with nobody.
	latecomer := d.Fork()
	h.After(length, func() {
		if p := h.fleet.Pick(latecomer); p != nil {
			p.Run(latecomer, fleet.Lock(key, kind.share, work, kind.opts...).Run)
		}
	})
	time.Sleep(d.Between(2*wait, length))
}
