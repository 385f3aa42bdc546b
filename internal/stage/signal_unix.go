//go:build unix

package stage

import (
	"os"
	"syscall"
)

var sigstop, sigcont os.Signal = syscall.SIGSTOP, syscall.SIGCONT
