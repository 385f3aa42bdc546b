// Package leaktest fails tests that leave goroutines behind. It wraps goleak, whose own wait of under half a
// second is too short on a busy machine.
package leaktest

import (
	"fmt"
	"os"
	"runtime/debug"
	"testing"
	"time"

	"go.uber.org/goleak"
)

// patience is how long goroutines may take to end.
var patience = 30 * time.Second

// Main runs the tests of a package, then waits for the goroutines that they left,
// and exits: with 1 and the stacks on stderr when some do not end, with the exit
// code of the tests otherwise. Call it last in TestMain; it does not return.
func Main(m *testing.M) { os.Exit(Run(m)) }

// Run is Main for a TestMain that has something to end before it exits with the code. m may be a type of the
// package's own, whose Run starts what all tests share, and ends it.
func Run(m interface{ Run() int }) (code int) {
	debug.SetGCPercent(400) // miniredis makes a whole Lua machine for each script
	code = m.Run()
	if err := find(patience); err != nil {
		fmt.Fprintln(os.Stderr, "leaktest:", err)
		code = 1
	}
	return code
}

// Check fails t when goroutines that were started after the call are still there at
// the end of t, which waits some time for them. What t cleans up by Cleanup after the
// call to Check counts as ended; so call it first. It cannot tell the goroutines of
// tests that run in parallel from those of t.
func Check(t testing.TB) {
	t.Helper()
	check(t, patience)
}

func check(t testing.TB, limit time.Duration) {
	t.Helper()
	before := goleak.IgnoreCurrent()
	t.Cleanup(func() {
		t.Helper()
		if err := find(limit, before); err != nil {
			t.Error("leaktest: ", err)
		}
	})
}

// find repeats [goleak.Find] until it reports no goroutine or limit has passed.
func find(limit time.Duration, opts ...goleak.Option) error {
	deadline := time.Now().Add(limit)
	for {
		err := goleak.Find(opts...)
		if err == nil || time.Now().After(deadline) {
			return err
		}
	}
}
