// The command has the flags, exit codes and JSON fields of the latest release.
package main

import (
	"os"
	"os/exec"
	"testing"
)

// TestCommand runs the script, which says what the command must do.
func TestCommand(t *testing.T) {
	cmd := exec.Command("bash", "run.sh")
	cmd.Stdout, cmd.Stderr = os.Stdout, os.Stderr
	if err := cmd.Run(); err != nil {
		t.Fatal(err)
	}
}
