package child

import (
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/sys/unix"
)

// A command may take its time to put the terminal in order, and then stop itself by SIGSTOP.
func TestForTerminal(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := &group{id: unix.Getpgrp()}
		expect := func(want bool, sig syscall.Signal, when string) {
			t.Helper()
			if got := g.forTerminal(sig); got != want {
				t.Errorf("%v %s: %v", sig, when, got)
			}
		}
		expect(true, syscall.SIGTSTP, "at any time")
		expect(false, syscall.SIGSTOP, "by somebody else")
		g.noteAsked()
		time.Sleep(askedTime / 2)
		expect(true, syscall.SIGSTOP, "after Ctrl-Z")
		expect(false, syscall.SIGSTOP, "once more")
		g.noteAsked()
		time.Sleep(askedTime)
		expect(false, syscall.SIGSTOP, "long after a Ctrl-Z that was ignored")
	})
}
