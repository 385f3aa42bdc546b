package simulation

import (
	"fmt"
	"time"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/internal/lab/proof/simulation/fleet"
	"github.com/holdfast-go/holdfast/internal/lab/proof/simulation/judge"
	"github.com/holdfast-go/holdfast/internal/lab/proof/simulation/servers"
	"github.com/holdfast-go/holdfast/internal/lab/proof/simulation/world"
)

// This file lets faults hit a key whose callers keep timing out, so that its releases pass over waiters. It runs on virtual time.

// Each history whose seed leaves this remainder by rushEvery has such rushes.
const timeoutsRemainder = 6

// beginTimeouts overloads a key with callers whose contexts end their waits. It returns about when the server has recognized
// the rush, when the fault is to strike.
func (h *history) beginTimeouts(d world.Dice) {
	const key, timeout, work, length = "sale", 200 * ms, 40 * ms, 1500 * ms
	h.fault("timeouts")
	share := world.Pick(d, judge.Whole, judge.Whole, judge.Half)
	opts := world.Pick(d, nil, []holdfast.Option{holdfast.WithFencing()}, []holdfast.Option{holdfast.WithoutRenewal()})
	request := fleet.Hold(key, share, timeout, work, opts...).Canceling().Run
	for range 2 {
		if p := h.fleet.Pick(d); p != nil {
			p.Run(d.Fork(), fleet.Requests(request, 14*ms, length))
		}
	}

	// Patient callers are passed over at first. The last ones find out whether the rush has left the lock with nobody.
	if p := h.fleet.Pick(d); p != nil {
		p.Run(d.Fork(), fleet.Requests(fleet.Hold(key, share, judge.Forever, work, opts...).Run, 300*ms, 2*length))
	}
	time.Sleep(d.Between(3*timeout, length))
	if isInRush(h.shardOf(key).primary, key) {
		h.faultsInRush++
	}
}

// isInRush reports whether a server has counted enough timeouts for a key; see rush.lua.
func isInRush(s *servers.Server, key string) bool {
	const proof = 3
	now := time.Duration(time.Now().UnixNano())
	record, _ := s.Snapshot().Keys.Do(now, "HGET", "{"+key+"}:waiters", "").(string)
	var expires, timeout, count int64
	_, err := fmt.Sscan(record, &expires, &timeout, &count)
	return err == nil && count >= proof
}
