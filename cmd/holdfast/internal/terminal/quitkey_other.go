//go:build !unix

package terminal

import "os"

// These systems have no job control.

func inForeground(*os.File) bool { return true }

func suspendJob() {}
