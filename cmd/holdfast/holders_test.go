package main

import (
	"regexp"
	"testing"
	"time"

	"github.com/holdfast-go/holdfast"
)

func TestHoldersID(t *testing.T) {
	id := func(shared bool, owners ...string) string {
		var info holdfast.LockInfo
		for _, owner := range owners {
			info.Holders = append(info.Holders, holdfast.HolderInfo{Owner: owner, Kind: holdfast.Kind{Shared: shared}})
		}
		return holdersID(info)
	}
	if id(true, "a", "b") != id(true, "b", "a") {
		t.Error("a renewal counts as a change")
	}
	if id(true, "a", "b") == id(true, "a", "c") {
		t.Error("a change behind the first holder is missed")
	}
	if id(false, "a") == id(true, "a") {
		t.Error("a writer that becomes a reader is missed")
	}
}

func TestEachPermitHasItsOwnAge(t *testing.T) {
	onBothSites(t, func(s *site) {
		done := s.acquire(s.replica("done"), "exports", holdfast.WithLimit(3), holdfast.WithMinHold(time.Hour))
		must(s.T, done.Release())
		time.Sleep(10 * time.Second)

		// The lease of the newer holder ends sooner, so that it comes first among the holders.
		s.acquire(s.replica("old", holdfast.WithTTL(25*time.Second), holdfast.WithRenewEvery(time.Second)), "exports", holdfast.WithLimit(3))
		time.Sleep(20 * time.Second)
		s.acquire(s.replica("new", holdfast.WithTTL(15*time.Second)), "exports", holdfast.WithLimit(3))
		time.Sleep(3 * time.Second)
		for line, want := range map[string][]string{
			"ls":              {`old \+2 .* ≤23`},
			"inspect exports": {`old/.* age ≤23`, `new/.* age ≤3`},
		} {
			out := s.holdfast(line)
			for _, pattern := range want {
				if !regexp.MustCompile(pattern).MatchString(out) {
					s.Errorf("%s: want %s:\n%s", line, pattern, out)
				}
			}
		}
	})
}
