//go:build !linux

package history

import "time"

// machineTime is the wall clock where no other clock is known that processes share: it
// must not be set during a trial.
func machineTime() time.Duration { return time.Duration(time.Now().UnixNano()) }
