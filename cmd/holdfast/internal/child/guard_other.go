//go:build !linux

package child

import (
	"io"
	"time"
)

// guard is there on Linux only.
type guard struct{}

type guarded struct{}

func newGuard(io.Writer, string, time.Duration) *guard { return nil }

func (*guard) protect(*group) {}

func (*guard) stop() {}

// IsGuard returns false: there is no guard on this system.
func IsGuard() bool { return false }

// RunGuard does nothing.
func RunGuard(io.Reader, func(string, ...any)) {}
