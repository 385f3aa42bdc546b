//go:build unix && !solaris && !aix

package filefence

import (
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast/fencing"
	"github.com/holdfast-go/holdfast/fencing/internal/fencetest"
)

const serviceUser, serviceGroup = 41001, 41002

// giveToService needs root, and skips the test otherwise.
func giveToService(t *testing.T, path string, mode os.FileMode) {
	t.Helper()
	if err := os.Chown(path, serviceUser, serviceGroup); err != nil {
		t.Skip("cannot give a file away: ", err)
	}
	require.NoError(t, os.Chmod(path, mode))
}

func requireOfService(t *testing.T, path string, mode os.FileMode) {
	t.Helper()
	info, err := os.Stat(path)
	require.NoError(t, err)
	stat := info.Sys().(*syscall.Stat_t)
	require.Equal(t, []uint32{serviceUser, serviceGroup}, []uint32{stat.Uid, stat.Gid})
	require.Equal(t, mode, info.Mode().Perm())
}

func TestObjectKeepsItsOwner(t *testing.T) {
	d := newDir(t)
	require.NoError(t, fencing.Enter(t.Context(), d, "o", 1))
	file := filepath.Join(d.path, "o.object")
	giveToService(t, file, 0o600)
	require.NoError(t, fencing.Write(t.Context(), d, "o", 2, fencetest.Set("by root")))
	requireOfService(t, file, 0o600)
}

// Whoever may write to the folder can open a lock file that root has created with a strict umask.
func TestLockFileBelongsToTheFolder(t *testing.T) {
	defer syscall.Umask(syscall.Umask(0o077))
	for folder, want := range map[os.FileMode]os.FileMode{0o755: 0o600, 0o770: 0o640} {
		d := newDir(t)
		giveToService(t, d.path, folder)
		require.NoError(t, fencing.Enter(t.Context(), d, "o", 1))
		requireOfService(t, lockFile(t, d), want)
	}
}

// A creator that cannot give its lock file away keeps the file's group, through which the folder's owner may read it.
func TestLockFileKeepsTheGroupOfItsCreator(t *testing.T) {
	const otherUser, otherGroup = 41003, 41004
	t.Chdir(t.TempDir()) // The other user may not enter the folders above.
	giveToService(t, ".", 0o770)
	f, err := os.Create("lock")
	require.NoError(t, err)
	defer func() { _ = f.Close() }()
	require.NoError(t, f.Chown(otherUser, otherGroup))

	group := os.Getegid()
	require.NoError(t, syscall.Setegid(serviceGroup))
	defer func() { require.NoError(t, syscall.Setegid(group)) }()
	require.NoError(t, syscall.Seteuid(otherUser))
	defer func() { require.NoError(t, syscall.Seteuid(os.Getuid())) }()
	shareLock(f)

	info, err := f.Stat()
	require.NoError(t, err)
	_, gid := ownerOf(info)
	require.Equal(t, otherGroup, gid)
}

// countingFile counts the calls of Chown, and changes nothing.
type countingFile struct {
	*os.File
	calls int
}

func (f *countingFile) Chown(int, int) error {
	f.calls++
	return nil
}

// A filter of system calls may kill the process for any call of fchown.
func TestChownOnlyIfItChangesSomething(t *testing.T) {
	file, err := os.Create(filepath.Join(t.TempDir(), "file"))
	require.NoError(t, err)
	defer func() { _ = file.Close() }()
	info, err := file.Stat()
	require.NoError(t, err)
	uid, gid := ownerOf(info)

	f := &countingFile{File: file}
	chown(f, uid, gid)
	chown(f, uid, unchanged)
	chown(f, unchanged, gid)
	require.Zero(t, f.calls, "the file has that owner and group")

	wasRoot := os.Geteuid() == 0
	if wasRoot {
		require.NoError(t, file.Chown(serviceUser, serviceGroup))
		require.NoError(t, syscall.Seteuid(serviceUser))
		defer func() { require.NoError(t, syscall.Seteuid(0)) }()
	}
	chown(f, 0, os.Getegid())
	chown(f, unchanged, serviceGroup+1)
	require.Zero(t, f.calls, "only root may make these changes")
	if wasRoot {
		chown(f, serviceUser, os.Getegid())
		require.Equal(t, 1, f.calls, "a user may choose among its own groups")
	}
}
