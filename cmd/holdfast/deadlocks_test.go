package main

import (
	"testing"
	"time"
)

// A waiter leaves its two channels one after the other. In between, it looks like one that waits outside the queues.
func TestLeavingWaiterIsNoSignOfADeadlock(t *testing.T) {
	onSite(t, 3, func(s *site) {
		s.acquire(s.replica("web"), "order:7")
		leaving := s.client(s.addrs[0]).Subscribe(s.Context(), "holdfast:free:lock:order:7")
		_, err := leaving.Receive(s.Context())
		must(s.T, err)
		time.AfterFunc(50*time.Millisecond, func() { _ = leaving.Close() })
		if out := s.holdfast("deadlocks"); out != "no deadlocks\n" {
			s.Error(out)
		}
	})
}
