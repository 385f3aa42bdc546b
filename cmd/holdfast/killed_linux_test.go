package main

import (
	"os"
	"os/exec"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/holdfast-go/holdfast/internal/redistest"
)

// killed starts "holdfast run" with a script, kills it when that has written the numbers of its processes,
// and waits for the end of these. It returns what was written to stderr.
func killed(t *testing.T, command ...string) (stderr string) {
	t.Helper()
	server := redistest.Start(t)
	self, err := os.Executable()
	must(t, err)
	dir := t.TempDir()
	must(t, os.Chmod(dir, 0o777)) // for other users
	messages, err := os.Create(dir + "/stderr")
	must(t, err)
	cmd := exec.Command(self, append([]string{"run", "k", "--url", server.Addr(), "--grace", "500ms", "--"}, command...)...)
	cmd.Env = append(os.Environ(), "HOLDFAST_CHILD=holdfast")
	cmd.Dir, cmd.Stderr = dir, messages
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true} // no terminal
	must(t, cmd.Start())
	var pids []string
	redistest.Eventually(t, patience, "the command runs", func() bool {
		text, _ := os.ReadFile(dir + "/pids")
		first, _ := os.ReadFile(dir + "/orphan")
		pids = strings.Fields(string(first) + string(text))
		return len(pids) > 0 && pids[len(pids)-1] == "ready"
	})
	must(t, cmd.Process.Kill())
	_ = cmd.Wait()
	for _, pid := range pids[:len(pids)-1] {
		if n, err := strconv.Atoi(pid); err == nil {
			t.Cleanup(func() { _ = syscall.Kill(n, syscall.SIGKILL) })
		}
		redistest.Eventually(t, patience, "process "+pid+" has ended", func() bool { return !lives(pid) })
	}
	text, err := os.ReadFile(dir + "/stderr")
	must(t, err)
	return string(text)
}

const (
	// tree starts processes: one that takes no notice of SIGTERM, and one that has left the process group.
	tree = `
		sh -c 'trap "" TERM; echo $$ >>pids; while :; do sleep 0.1; done' &
		setsid sh -c 'echo $$ >>pids; exec sleep 60' &
		until test $(wc -l <pids) = 2; do sleep 0.05; done
		echo $$ >>pids; echo ready >>pids; wait`

	// orphan starts one that has lost its parent, too, and then the others.
	orphan = `
		(setsid sh -c 'trap "" TERM; echo $$ >orphan; while :; do sleep 0.1; done' &)
		until test -s orphan; do sleep 0.05; done; ` + tree
)

// On a terminal the command is in a process group with others. Nobody may read any more what is said.
func TestKilledOnTerminal(t *testing.T) {
	t.Parallel()
	s := newSession(t)
	for key, reader := range map[string]string{"read": "cat", "unread": "sh -c 'read line; exec <&-; exec sleep 0.1'"} {
		s.enter(`holdfast run ` + key + ` -- sh -c 'sleep 60 & echo $! >pids; echo begun; kill -KILL $PPID; wait' 2>&1 | ` + reader +
			`; while ps -o stat= -p $(cat pids) | grep -q "^[^Z]"; do sleep 0.1; done; echo ov''er`)
		s.see("over")
	}
}

// When holdfast is killed, nobody renews the lock: all that it has started ends.
func TestKilled(t *testing.T) {
	t.Parallel()
	if text := killed(t, "sh", "-c", orphan); !strings.Contains(text, "holdfast: holdfast run was killed, so its lock will expire; sending SIGTERM to its command, SIGKILL after 500ms\n") {
		t.Errorf("%q", text)
	}
}

// The kernel would end the command alone, and only if it has kept its user.
func TestKilledWhileCommandHasOtherUser(t *testing.T) {
	t.Parallel()
	if os.Getuid() != 0 {
		t.Skip("only root can change its user")
	}
	const nobody = "65534"
	t.Run("at once", func(t *testing.T) {
		killed(t, "setpriv", "--reuid="+nobody, "--regid="+nobody, "--clear-groups", "sh", "-c", orphan)
	})
	t.Run("by a program that stays, as sudo", func(t *testing.T) {
		killed(t, "sh", "-c", `setpriv --reuid=`+nobody+` --regid=`+nobody+` --clear-groups env -i PATH="$PATH" sh -c "$0" & wait`, tree)
	})
}

// The kernel drops a signal that a container's process 1 does not handle, so holdfast cannot end by SIGINT there.
func TestInterruptOfProcessOne(t *testing.T) {
	t.Parallel()
	self, err := os.Executable()
	must(t, err)
	inNamespace := func(args ...string) *exec.Cmd {
		cmd := exec.CommandContext(t.Context(), "unshare", append(words("--map-root-user --pid --fork --mount-proc --kill-child"), args...)...)
		cmd.Env = append(cmd.Environ(), "HOLDFAST_CHILD=holdfast")
		return cmd
	}
	if err := inNamespace("true").Run(); err != nil {
		t.Skipf("this user cannot create a PID namespace: %v", err)
	}
	cmd := inNamespace(self, "run", "k", "--url", redistest.Start(t).Addr(), "--", "sh", "-c", "kill -INT 1; exec sleep 600")
	err = cmd.Run()
	if code := cmd.ProcessState.ExitCode(); code != 130 {
		t.Errorf("exit code %d: %v", code, err)
	}
}
