// Package compat lists the releases. The packages below it test that the checkout is compatible with them.
package compat

import (
	"bytes"
	_ "embed" // for releases.txt
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

//go:embed releases.txt
var releaseList string

// Release is a line of releases.txt.
type Release struct {
	Name   string // It is "release1" for the first, and also the build tag of its worker in the folder mixed.
	Commit string
}

// Releases returns all releases, oldest first.
func Releases() (releases []Release) {
	for line := range strings.Lines(releaseList) {
		fields := strings.Fields(line)
		if len(fields) > 0 && !strings.HasPrefix(line, "#") {
			releases = append(releases, Release{Name: "release" + strconv.Itoa(len(releases)+1), Commit: fields[0]})
		}
	}
	return releases
}

// Since returns the release with this number, counted from 1, and all later ones.
func Since(number int) []Release { return Releases()[number-1:] }

// Extract returns a new directory with the source of the release.
func (r Release) Extract(t *testing.T) string {
	dir := t.TempDir()
	r.ExtractTo(t, dir)
	return dir
}

// ExtractTo replaces the contents of dir with the source of the release, under the module path of the checkout. It needs
// a clone with the whole history. If releases take turns in one directory, a package that they share is compiled only once.
func (r Release) ExtractTo(t *testing.T, dir string) {
	require.NoError(t, os.RemoveAll(dir))
	require.NoError(t, os.Mkdir(dir, 0o700))
	run := func(program string, args ...string) string {
		out, err := exec.Command(program, args...).CombinedOutput()
		require.NoError(t, err, "%s %v: %s", program, args, out)
		return strings.TrimSpace(string(out))
	}
	archive := filepath.Join(t.TempDir(), "source.tar")
	root := run("git", "rev-parse", "--show-toplevel")
	run("git", "-C", root, "archive", "-o", archive, r.Commit)
	run("tar", "-C", dir, "-xf", archive)
	if released, current := modulePath(t, dir), modulePath(t, root); released != current {
		require.NoError(t, renameModule(dir, released, current))
	}
}

func modulePath(t *testing.T, dir string) string {
	text, err := os.ReadFile(filepath.Join(dir, "go.mod"))
	require.NoError(t, err)
	for line := range strings.Lines(string(text)) {
		if path, ok := strings.CutPrefix(line, "module "); ok {
			return strings.TrimSpace(path)
		}
	}
	t.Fatalf("the go.mod in %s names no module", dir)
	return ""
}

// renameModule replaces a module path in the Go files and go.mod files below dir.
func renameModule(dir, from, to string) error {
	return filepath.WalkDir(dir, func(file string, entry fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		if filepath.Ext(file) != ".go" && entry.Name() != "go.mod" {
			return nil
		}
		text, err := os.ReadFile(file)
		if err != nil {
			return err
		}
		return os.WriteFile(file, bytes.ReplaceAll(text, []byte(from), []byte(to)), 0o600)
	})
}
