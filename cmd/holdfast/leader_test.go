package main

import (
	"fmt"
	"io"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/holdfast-go/holdfast/internal/redistest"
)

func TestLeaderGoesByTheMajority(t *testing.T) {
	t.Parallel()
	servers := []*redistest.Server{redistest.Start(t), redistest.Start(t), redistest.Start(t)}
	text := words("leader k --prefix lock: --timeout 2m")
	for _, s := range servers {
		text = append(text, "--url", s.Addr())
	}
	json := slices.Concat(text, []string{"--json"})
	expect(t, text, exitFailed, "nobody leads")

	// The first server has restarted, and lost the key.
	for _, s := range servers[1:] {
		must(t, s.Admin().Set(t.Context(), "lock:k", servedOwner, 0).Err())
	}
	expect(t, text, exitOK, servedOwner, servers[0].Addr()+" does not have the leader's key", "!nobody leads")
	expect(t, json, exitOK, `"held":true`, `"held":false`, "!nobody leads")

	_, closed := io.Pipe()
	must(t, closed.Close())
	for _, args := range [][]string{text, json} {
		if code := run(t.Context(), args, strings.NewReader(""), closed, io.Discard); code != exitFailed {
			t.Errorf("%q: exit code %d after a failed write", args, code)
		}
	}

	must(t, servers[1].Admin().Del(t.Context(), "lock:k").Err())
	expect(t, text, exitFailed, "nobody leads")
	expect(t, json, exitFailed, "nobody leads")
}

func TestLeaderShowsTheTerm(t *testing.T) {
	onBothSites(t, func(s *site) {
		l := s.replica("web")
		go func() { _ = l.Lead(s.Context(), "scheduler", untilCanceled) }() // ends with the test's context
		time.Sleep(time.Second)
		elected, err := l.Leader(s.Context(), "scheduler")
		must(s.T, err)
		want := fmt.Sprintf(`"term":%d`, elected.Term)
		if out := s.holdfast("leader scheduler --json"); strings.Count(out, want) != len(s.addrs) {
			s.Errorf("want %s for each server:\n%s", want, out)
		}
	})
}
