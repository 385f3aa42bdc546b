package main

import (
	"os"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// supported is nil where this program runs.
var supported error

// kernelClock reads the clock that all processes of one machine share, in nanoseconds.
func kernelClock() int64 {
	var ts unix.Timespec
	_ = unix.ClockGettime(unix.CLOCK_MONOTONIC, &ts) // cannot fail: clock and pointer are valid
	return ts.Nano()
}

// cpuTime returns the processor time that this process has used.
func cpuTime() time.Duration {
	var u unix.Rusage
	_ = unix.Getrusage(unix.RUSAGE_SELF, &u) // cannot fail: both arguments are valid
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}

// loadAverage returns that of the last minute: what else kept the processors busy.
func loadAverage() string {
	text, _ := os.ReadFile("/proc/loadavg") // an error: none
	load, _, _ := strings.Cut(string(text), " ")
	return load
}
