package table

import (
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast/internal/redistest"
)

// That version is from 2018, but the go command prefers it to v1.9, so many services have it.
func TestAdapterCompilesWithRedigoV2(t *testing.T) {
	redistest.Long(t)
	redistest.NoServer(t)
	t.Parallel()
	const redigo = "github.com/gomodule/redigo@v2.0.0+incompatible"
	root, err := filepath.Abs("../../..")
	require.NoError(t, err)
	module, copied := filepath.Join(root, "store", "redigo"), t.TempDir()
	for _, name := range []string{"go.mod", "go.sum"} {
		text, err := os.ReadFile(filepath.Join(module, name))
		require.NoError(t, err)
		require.NoError(t, os.WriteFile(filepath.Join(copied, name), text, 0o600))
	}
	run := func(dir string, args ...string) (string, error) {
		cmd := exec.CommandContext(t.Context(), "go", args...)
		cmd.Dir, cmd.Env = dir, append(os.Environ(), "GOWORK=off")
		out, err := cmd.CombinedOutput()
		return string(out), err
	}

	out, err := run(copied, "mod", "edit", "-require="+redigo, "-replace=github.com/holdfast-go/holdfast="+root)
	require.NoError(t, err, out)
	if out, err := run(copied, "mod", "download", redigo); err != nil {
		t.Skipf("%s cannot be downloaded: %s", redigo, out)
	}
	out, err = run(module, "build", "-mod=mod", "-modfile="+filepath.Join(copied, "go.mod"), ".")
	require.NoError(t, err, out)
}
