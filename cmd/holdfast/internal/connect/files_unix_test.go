//go:build unix

package connect

import (
	"path/filepath"
	"syscall"
	"testing"
)

// Opening a named pipe again would block, because its writer has gone.
func TestPipeIsReadOnce(t *testing.T) {
	pipe := filepath.Join(t.TempDir(), "pipe")
	must(t, syscall.Mkfifo(pipe, 0o600))
	loads := 0
	current, err := reloading(func() (int, error) { loads++; return loads, nil }, pipe)
	must(t, err)
	if got := current(); got != 1 {
		t.Errorf("it was read %d times", got)
	}
}
