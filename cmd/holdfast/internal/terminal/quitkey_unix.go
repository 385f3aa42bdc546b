//go:build unix

package terminal

import (
	"os"
	"os/signal"
	"time"

	"golang.org/x/sys/unix"
)

// inForeground reports whether this process can use a terminal without being stopped.
func inForeground(terminal *os.File) bool {
	foreground, err := unix.IoctlGetInt(int(terminal.Fd()), unix.TIOCGPGRP)
	return err == nil && foreground == unix.Getpgrp()
}

// suspendJob stops this process group, and returns when it is continued.
func suspendJob() {
	continued := make(chan os.Signal, 1)
	signal.Notify(continued, unix.SIGCONT)
	defer signal.Stop(continued)
	_ = unix.Kill(0, unix.SIGTSTP) // it may signal itself
	select {
	case <-continued:
	case <-time.After(time.Second): // without a shell's job control the signal is discarded
	}
}
