//go:build !unix

package main

import "os"

// These systems have no job control.

func inForeground(*os.File) bool { return true }

func suspendJob() {}
