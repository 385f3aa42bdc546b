package main

import (
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"syscall"
	"testing"
	"time"

	"github.com/holdfast-go/holdfast/internal/redistest"
)

// threadEndsVariable makes this test program end its first thread and keep running, as pthread_exit does in the main
// function of a C program.
const threadEndsVariable = "HOLDFAST_TEST_THREAD_ENDS"

// Only init is sure to run on the first thread.
func init() {
	if os.Getenv(threadEndsVariable) == "" {
		return
	}
	runtime.LockOSThread()
	go func() { // It ends the process, unless a signal has done so.
		<-time.After(10 * time.Minute)
		os.Exit(0)
	}()
	_, _, _ = syscall.Syscall(syscall.SYS_EXIT, 0, 0, 0)
}

// startUnder starts a subcommand with a script, which gets program as $0. If mount is not empty, holdfast runs in a
// mount namespace of its own, after that shell command.
func startUnder(t *testing.T, mount, subcommand, grace, script, program string) *scriptRun {
	r := &scriptRun{t: t, server: redistest.Start(t), dir: t.TempDir()}
	log, err := os.Create(filepath.Join(r.dir, "log"))
	must(t, err)
	if mount != "" {
		r.wrapper = []string{"unshare", "-rm", "sh", "-c", mount + ` && exec "$@"`, "sh"}
		if out, err := exec.Command(r.wrapper[0], slices.Concat(r.wrapper[1:], []string{"true"})...).CombinedOutput(); err != nil {
			t.Skipf("there are no mount namespaces: %v: %s", err, out)
		}
	}
	r.start(log, subcommand, t.Name(), "--grace", grace, "--", "sh", "-c", script, program)
	return r
}

// breakLock takes the lock away from the script.
func (r *scriptRun) breakLock() {
	owner := r.server.Admin().Get(r.t.Context(), r.t.Name()).Val()
	must(r.t, r.holdfast("break", r.t.Name(), "--owner", owner).Run())
}

const emptyProc = "mount -t tmpfs none /proc"

func TestLossStopsACommandWhoseFirstThreadHasEnded(t *testing.T) {
	t.Parallel()
	self, err := os.Executable()
	must(t, err)
	r := startUnder(t, "", "run", "1h", `echo $$ >left; exec env `+threadEndsVariable+`=1 "$0"`, self)
	pid := r.pid("left")
	t.Cleanup(func() {
		if t.Failed() { // Without its first thread, the process has no directory by which start could find it.
			_ = syscall.Kill(pid, syscall.SIGKILL)
		}
	})
	redistest.Eventually(t, patience, "the first thread ends", func() bool { return !lives(strconv.Itoa(pid)) })
	r.breakLock()
	if code := r.wait(); code != exitLost || syscall.Kill(pid, 0) == nil {
		t.Errorf("exit code %d: %s", code, r.read("log"))
	}
}

func TestLossStopsWhatProcDoesNotList(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct{ mount, first string }{
		"it is empty":          {emptyProc, ""},
		"it hides the command": {"true", "mount -t tmpfs none /proc/$$ || exit;"}, // as the option hidepid does
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			r := startUnder(t, c.mount, "run", "1h", c.first+`sh -c "$0"; sleep 600`, leavesHelper)
			left := strconv.Itoa(r.pid("left"))
			r.breakLock()
			if code := r.wait(); code != exitLost || lives(left) {
				t.Errorf("exit code %d: %s", code, r.read("log"))
			}
		})
	}
}

// gracefulServer finishes its work after SIGTERM, when the test lets it. A second SIGTERM aborts it.
const gracefulServer = `
	finish() {
		trap - TERM; echo $$ >finishing
		until test -e finish; do sleep 0.02; done
		echo $$ >finished; exit
	}
	trap finish TERM; echo $$ >left; while :; do sleep 0.02; done`

// The script calls its server without exec, and so ends before it.
func TestStoppedScriptLetsItsServerFinish(t *testing.T) {
	t.Parallel()
	const await = `await() { until test -s $1; do sleep 0.02; done; }; echo $$ >script; `
	const wrapper = await + `trap 'await finishing; exit 143' TERM; sh -c "$0" & wait`
	for name, c := range map[string]struct{ mount, subcommand, script string }{
		"lead":                     {"", "lead", wrapper},
		"lead, in another group":   {"", "lead", await + `setsid sh -c "$0" & wait`},
		"lead, after the signal":   {"", "lead", await + `trap 'rm left; sh -c "$0" & await left; exit 143' TERM; echo $$ >left; while :; do sleep 0.02; done`},
		"lead, with an empty proc": {emptyProc, "lead", wrapper},
		"run, with an empty proc":  {emptyProc, "run", wrapper},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			r := startUnder(t, c.mount, c.subcommand, "1h", c.script, gracefulServer)
			r.pid("left")
			must(t, r.cmd.Process.Signal(syscall.SIGTERM))
			server, script := strconv.Itoa(r.pid("finishing")), strconv.Itoa(r.pid("script"))
			redistest.Eventually(t, patience, "the script ends", func() bool { return !lives(script) })

			// A second signal, or a release, would come at once.
			<-time.After(500 * time.Millisecond)
			if !lives(server) || r.lockIsFree() {
				t.Fatalf("the server cannot finish under the lock: %s", r.read("log"))
			}
			must(t, os.WriteFile(filepath.Join(r.dir, "finish"), nil, 0o600))
			if code := r.wait(); code != 143 || r.read("finished") != server || !r.lockIsFree() {
				t.Errorf("exit code %d: %s", code, r.read("log"))
			}
		})
	}
}

// Without a table of processes, holdfast cannot tell a program that began after the signal from one that has received it.
func TestLateProgramThatIsNotListedGetsSIGTERM(t *testing.T) {
	t.Parallel()
	const (
		script  = `trap 'sh -c "$0" & until test -s left; do sleep 0.02; done; exit 143' TERM; echo $$ >script; while :; do sleep 0.02; done`
		program = `trap 'echo $$ >finished; exit' TERM; echo $$ >left; while :; do sleep 0.02; done`
	)
	for name, c := range map[string]struct {
		subcommand, grace string
		then              func(*scriptRun)
	}{
		"lead, after the grace":       {"lead", "2s", func(*scriptRun) {}},
		"lead, when the lock is lost": {"lead", "1h", (*scriptRun).breakLock},
		"run, after the grace":        {"run", "2s", func(*scriptRun) {}},
		"run, when the lock is lost":  {"run", "1h", (*scriptRun).breakLock},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			r := startUnder(t, emptyProc, c.subcommand, c.grace, script, program)
			shell := strconv.Itoa(r.pid("script"))
			must(t, r.cmd.Process.Signal(syscall.SIGTERM))
			redistest.Eventually(t, patience, "the script ends", func() bool { return !lives(shell) })
			c.then(r)
			r.wait()
			if r.read("finished") != strconv.Itoa(r.pid("left")) {
				t.Errorf("the program got no SIGTERM: %s", r.read("log"))
			}
		})
	}
}
