package release

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"testing/fstest"

	"github.com/stretchr/testify/require"
)

const (
	module  = "github.com/example/locks"
	release = "internal/release/release.sh "
)

// files make up a root module and the command, without dependencies.
var files = map[string]string{
	"go.mod":              "module " + module + "\n\ngo 1.27.0\n",
	"lock.go":             "package locks\n",
	"cmd/holdfast/go.mod": "module " + module + "/cmd/holdfast\n\ngo 1.27.0\n",
	"cmd/holdfast/go.sum": "",
	"cmd/holdfast/main.go": `package main; import ("fmt"; "runtime/debug"; _ "` + module + `")
		func main() { info, _ := debug.ReadBuildInfo(); fmt.Println("holdfast", info.Main.Version, info.GoVersion) }`,
	"internal/release/testdata/root/main.go": "// go get " + module + "@main\npackage main; import _ \"" + module + "\"; func main() {}",

	"internal/lab/compat/releases.txt": "",
	".ci/buildflags":                   "",
	"Makefile":                         "test:\n\tgo build .\n",
	"README.md":                        "go get " + module + "@main\n",
	"CHANGELOG.md":                     "## v0.1.1\n## v0.1.0\n",
}

// clone is a repository whose remote is in a folder.
type clone struct {
	t   *testing.T
	dir string
}

func newClone(t *testing.T) clone {
	tree := fstest.MapFS{}
	for name, text := range files {
		tree[name] = &fstest.MapFile{Data: []byte(text)}
	}
	scripts, err := filepath.Glob("../../release/*.sh")
	require.NoError(t, err)
	for _, script := range scripts {
		text, err := os.ReadFile(script)
		require.NoError(t, err)
		tree["internal/release/"+filepath.Base(script)] = &fstest.MapFile{Data: text, Mode: 0o700}
	}
	c := clone{t, filepath.Join(t.TempDir(), "clone")}
	require.NoError(t, os.CopyFS(c.dir, tree))
	c.run(`git init -b main; git config user.name test; git config user.email test@example.com; git add .; git commit -m first
		git init --bare ../remote; git remote add origin ../remote`)
	return c
}

// try runs a shell script in the clone. Neither a module proxy nor another host can be reached.
func (c clone) try(script string) (string, error) {
	cmd := exec.CommandContext(c.t.Context(), "sh", "-ec", script)
	cmd.Dir = c.dir
	cmd.Env = append(os.Environ(), "GOPROXY=off", "GOWORK=off", "GIT_ALLOW_PROTOCOL=file", "GIT_CONFIG_GLOBAL="+os.DevNull)
	out, err := cmd.CombinedOutput()
	return strings.TrimSpace(string(out)), err
}

func (c clone) run(script string) string {
	c.t.Helper()
	out, err := c.try(script)
	require.NoError(c.t, err, out)
	return out
}

// requireNoRelease asserts that a release fails with a message, and leaves the clone as it was.
func (c clone) requireNoRelease(version, message string) {
	c.t.Helper()
	const state = "git show-ref; git status --porcelain; git diff"
	before := c.run(state)
	out, err := c.try(release + version)
	require.Error(c.t, err, out)
	require.Contains(c.t, out, message)
	require.Equal(c.t, before, c.run(state))
}

func TestRelease(t *testing.T) {
	t.Parallel()
	c := newClone(t)
	for _, version := range []string{"v0.1.0", "v0.1.1"} {
		pushed := c.run("git ls-remote origin")
		out := c.run(release + version)
		require.Equal(t, pushed, c.run("git ls-remote origin"))
		require.Empty(t, c.run("git status --porcelain"))
		require.Contains(t, c.run("git show cmd/holdfast/"+version+":cmd/holdfast/go.mod"), module+" "+version)
		require.Contains(t, c.run("git show "+version+":README.md"), module+"@latest")
		require.Equal(t, c.run("git rev-list -1 "+version)+" "+version, c.run("tail -n 1 internal/lab/compat/releases.txt"))

		push := out[strings.LastIndex(out, "\n")+1:]
		require.Contains(t, push, "git push --atomic")
		c.run(push)
		require.Equal(t, c.run("git show-ref --heads --tags"), c.run("git -C ../remote show-ref"))
	}
}

func TestRefusals(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct{ prepare, version, message string }{
		"no version":     {"", "", "is not a version"},
		"no v":           {"", "0.1.0", "is not a version"},
		"leading zero":   {"", "v0.01.0", "is not a version"},
		"v2":             {"", "v2.0.0", "is not a version"},
		"no changelog":   {"", "v0.2.0", "CHANGELOG.md has no section"},
		"changed file":   {"echo >>README.md", "v0.1.0", "uncommitted"},
		"new file":       {"touch notes", "v0.1.0", "uncommitted"},
		"another branch": {"git switch -c topic", "v0.1.0", "not main"},
		"tag":            {"git tag v0.1.0", "v0.1.0", "v0.1.0 exists"},
		"nested tag":     {"git tag cmd/holdfast/v0.1.0", "v0.1.0", "cmd/holdfast/v0.1.0 exists"},
		"missing remote": {"rm -rf ../remote", "v0.1.0", "cannot read origin"},
		"failing test":   {"echo broken >>lock.go; git commit -am broken", "v0.1.0", "lock.go"},
	} {
		t.Run(name, func(t *testing.T) {
			c := newClone(t)
			c.run(test.prepare)
			c.requireNoRelease(test.version, test.message)
		})
	}
}

// mergeFix publishes the clone, and then adds a commit to the remote alone.
const mergeFix = `git push origin main; git clone -b main ../remote ../other; touch ../other/fix; git -C ../other add fix
	git -C ../other -c user.name=test -c user.email=test@example.com commit -m fix; git -C ../other push`

func TestCloneIsBehind(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct{ prepare, remote string }{
		"not fetched":       {"", "origin"},
		"fetched":           {"git fetch", "origin"},
		"diverged":          {"git commit --allow-empty -m local", "origin"},
		"renamed remote":    {"git remote rename origin github", "github"},
		"upstream is a URL": {"git remote remove origin; git config branch.main.remote ../remote", "../remote"},
	} {
		t.Run(name, func(t *testing.T) {
			c := newClone(t)
			c.run(mergeFix)
			c.run(test.prepare)
			c.requireNoRelease("v0.1.0", "git pull --no-rebase "+test.remote+" main")
		})
	}
}

func TestReleaseAfterAPull(t *testing.T) {
	t.Parallel()
	c := newClone(t)
	c.run(mergeFix)
	c.run("git commit --allow-empty -m local; git pull --no-rebase origin main")
	c.run("git push origin main:refs/original/refs/heads/main") // A ref that only ends like main does not count.
	c.run(release + "v0.1.0")
	require.Equal(t, "fix", c.run("git ls-tree --name-only v0.1.0 fix"))
}

func TestReleaseWithoutARemote(t *testing.T) {
	t.Parallel()
	c := newClone(t)
	c.run("git remote remove origin")
	require.Contains(t, c.run(release+"v0.1.0"), "git push --atomic origin main v0.1.0")
}

// The second attempt compiles only if no cache has kept the root module of the first.
func TestFailedReleaseCanBeRepeated(t *testing.T) {
	t.Parallel()
	c := newClone(t)
	c.run(`echo 'package main; import "` + module + `"; var _ = locks.Missing' >cmd/holdfast/use.go; git add .; git commit -m use`)
	c.requireNoRelease("v0.1.0", "undefined: locks.Missing")
	c.run("echo 'const Missing = 1' >>lock.go; git commit -am define")
	c.run(release + "v0.1.0")
}
