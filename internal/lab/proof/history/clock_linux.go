package history

import (
	"syscall"
	"time"
	"unsafe"
)

// clockMonotonic is CLOCK_MONOTONIC of clock_gettime(2).
const clockMonotonic = 1

// machineTime is the time on the clock that all processes of this machine share. The
// readings of package time are relative to each process's start.
func machineTime() time.Duration {
	var ts syscall.Timespec
	if _, _, err := syscall.Syscall(syscall.SYS_CLOCK_GETTIME, clockMonotonic, uintptr(unsafe.Pointer(&ts)), 0); err != 0 {
		return time.Duration(time.Now().UnixNano()) // a sandbox forbids the call, for all processes alike
	}
	return time.Duration(ts.Nano())
}
