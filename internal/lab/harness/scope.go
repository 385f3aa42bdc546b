// Package harness lets the benchmark and the drill, which are programs, use the servers, proxies and child
// processes that are made for tests.
package harness

import (
	"context"
	"errors"
	"fmt"
	"os"
	"runtime"
	"strings"
	"sync"
	"testing"
)

// scope is a test as the helpers for tests need one, in a program that has none: servers, proxies
// and processes end with it. It has the methods that they call, and no more.
type scope struct {
	testing.TB
	ctx context.Context

	mu       sync.Mutex
	cleanups []func()
	failures []error
	log      strings.Builder
}

// Run runs fn as a test, and then its cleanups. The error is why it failed, with what was logged.
func Run(ctx context.Context, fn func(t testing.TB)) error {
	ctx, cancel := context.WithCancel(ctx)
	s := &scope{ctx: ctx}
	returned := make(chan bool, 1)
	go func() { // ended by fn, or by a failure, which may be that of another scope
		defer close(returned)
		fn(s)
		returned <- true
	}()
	if !<-returned && !s.Failed() {
		s.Error("given up")
	}
	cancel()
	for f := s.next(); f != nil; f = s.next() {
		f()
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	err := errors.Join(s.failures...)
	if err != nil && s.log.Len() > 0 {
		err = fmt.Errorf("%w\n%s", err, s.log.String())
	}
	return err
}

// Must ends t if err is not nil.
func Must(t testing.TB, err error) {
	if err != nil {
		t.Fatal(err)
	}
}

// next takes the cleanup that was added last.
func (s *scope) next() func() {
	s.mu.Lock()
	defer s.mu.Unlock()
	n := len(s.cleanups)
	if n == 0 {
		return nil
	}
	f := s.cleanups[n-1]
	s.cleanups = s.cleanups[:n-1]
	return f
}

// Context ends with that of Run, at the latest before the cleanups.
func (s *scope) Context() context.Context { return s.ctx }

// TempDir returns a new folder, which is removed at the end.
func (s *scope) TempDir() string {
	dir, err := os.MkdirTemp("", "hf") // short, as the path of a socket must be
	Must(s, err)
	s.Cleanup(func() { _ = os.RemoveAll(dir) })
	return dir
}

// Helper does nothing: there are no lines to be named.
func (*scope) Helper() {}

// Cleanup keeps f for the end.
func (s *scope) Cleanup(f func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.cleanups = append(s.cleanups, f)
}

// Failed reports whether anything has failed.
func (s *scope) Failed() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.failures) > 0
}

// Logf keeps a text for the error.
func (s *scope) Logf(format string, args ...any) {
	s.mu.Lock()
	defer s.mu.Unlock()
	fmt.Fprintf(&s.log, format+"\n", args...)
}

// Error is a failure after which the function goes on.
func (s *scope) Error(args ...any) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.failures = append(s.failures, errors.New(fmt.Sprint(args...)))
}

// Fatal is a failure that ends the calling goroutine.
func (s *scope) Fatal(args ...any) {
	s.Error(args...)
	runtime.Goexit()
}

// Fatalf is Fatal with a format.
func (s *scope) Fatalf(format string, args ...any) { s.Fatal(fmt.Sprintf(format, args...)) }

// Skip is Fatal: what is needed was looked for before.
func (s *scope) Skip(args ...any) { s.Fatal(args...) }
