package release

import (
	"testing"

	"github.com/stretchr/testify/require"
)

// newCloneWithDependency returns a clone whose command links one other module, and only on Windows. That module has no
// license file. A golang.org/x/sys stands ready for installations of Go without one.
func newCloneWithDependency(t *testing.T) clone {
	c := newClone(t)
	c.run(`rm cmd/holdfast/go.*; echo 'our license' >LICENSE
		mkdir '../a dependency' ../sys
		echo 'module example.com/console' >'../a dependency/go.mod'; echo 'package console' >'../a dependency/console.go'
		echo 'module golang.org/x/sys' >../sys/go.mod; echo 'The Go Authors' >../sys/LICENSE
		go mod edit -require example.com/console@v1.0.0 -replace 'example.com/console=../a dependency'
		go mod edit -require golang.org/x/sys@v0.1.0 -replace golang.org/x/sys=../sys
		echo 'package main; import _ "example.com/console"' >cmd/holdfast/main_windows.go`)
	return c
}

func TestLicensesOfAllSystems(t *testing.T) {
	t.Parallel()
	c := newCloneWithDependency(t)
	c.run(`cd '../a dependency'; echo 'their license' >LICENSE.txt; echo 'their notice' >NOTICE`)

	// Compiling for five systems would take a minute, so this "go build" only creates a file.
	c.run(`mkdir ../bin; printf '#!/bin/sh\n[ "$1" = build ] || exec "%s" "$@"\n' "$(command -v go)" >../bin/go
		echo 'mkdir -p dist; touch dist/holdfast-$GOOS' >>../bin/go; chmod +x ../bin/go
		PATH="$PWD/../bin:$PATH" internal/release/dist.sh`)
	out := c.run("cat dist/LICENSES.txt")
	require.Contains(t, out, "== "+module+"\n\nour license")
	require.Regexp(t, "== Go\n\n.*The Go Authors", out)
	require.Contains(t, out, "== example.com/console\n\ntheir license\n\ntheir notice")
}

func TestDistRefusesAModuleWithoutALicense(t *testing.T) {
	t.Parallel()
	c := newCloneWithDependency(t)
	out, err := c.try("internal/release/dist.sh")
	require.Error(t, err)
	require.Contains(t, out, "example.com/console has no license file")
	require.NoDirExists(t, c.dir+"/dist")
}
