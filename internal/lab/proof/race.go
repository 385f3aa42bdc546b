package proof

import (
	"runtime/debug"
	"slices"
)

// Raced reports whether the race detector is on, with which all takes several times as long, and there may be
// no more than 8,128 goroutines.
func Raced() bool {
	info, ok := debug.ReadBuildInfo()
	return ok && slices.Contains(info.Settings, debug.BuildSetting{Key: "-race", Value: "true"})
}
