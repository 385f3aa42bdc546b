//go:build !linux

package main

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

func isGuard() bool { return false }

func runGuard(io.Reader, func(string, ...any)) {}
