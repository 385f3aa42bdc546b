package main

import (
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/holdfast-go/holdfast/internal/redistest"
)

// startPastTheLimit runs a script that ignores SIGTERM, and returns once it has run first and --max-hold is over. The script ends
// at [scriptRun.finish]. If the limit has come before the script could ignore the signal, it starts again with a longer one.
func startPastTheLimit(t *testing.T, first string, wrapper ...string) *scriptRun {
	t.Helper()
	script := `trap "" TERM; ` + first + `; echo yes >ready; until test -e finish; do sleep 0.02; done`
	for limit := 200 * time.Millisecond; ; limit *= 2 {
		r := &scriptRun{t: t, server: redistest.Start(t), dir: t.TempDir(), wrapper: wrapper}
		log, err := os.Create(filepath.Join(r.dir, "log"))
		must(t, err)
		r.start(log, "run", t.Name(), "--max-hold", limit.String(), "--grace", "10m", "--ttl", "1h", "--", "sh", "-c", script)
		r.awaitLog("time limit (--max-hold")
		redistest.Eventually(t, patience, "the script is ready or has ended", func() bool {
			return r.read("ready") != "" || !lives(strconv.Itoa(r.cmd.Process.Pid))
		})
		if r.read("ready") != "" {
			return r
		}
		r.wait()
		if limit > patience {
			t.Fatalf("the script never gets ready: %s", r.read("log"))
		}
	}
}

func (r *scriptRun) finish() { must(r.t, os.WriteFile(filepath.Join(r.dir, "finish"), nil, 0o600)) }

func (r *scriptRun) awaitLog(text string) {
	redistest.Eventually(r.t, patience, "holdfast says: "+text, func() bool { return strings.Contains(r.read("log"), text) })
}

// The exit code is 70 either way, so only the message tells the user of these.
func TestTroubleAfterTheTimeLimitIsReported(t *testing.T) {
	t.Parallel()
	for says, cause := range map[string]func(*scriptRun){
		"overlapped with another holder": (*scriptRun).breakLock,
		"could not be released":          func(r *scriptRun) { r.server.Kill() },
	} {
		t.Run(says, func(t *testing.T) {
			t.Parallel()
			r := startPastTheLimit(t, "true")
			cause(r)
			r.finish()
			if code := r.wait(); code != exitLost || !strings.Contains(r.read("log"), says) {
				t.Errorf("exit code %d: %s", code, r.read("log"))
			}
		})
	}
}

func TestTimeLimitKeepsTheLockForAWorkerOfAnotherUser(t *testing.T) {
	t.Parallel()
	if os.Getuid() != 0 {
		t.Skip("only root can change its user")
	}

	// Without the capability to kill, root may signal only its own processes, like any other user.
	const startWorker = `setpriv --reuid 65534 sleep 600 & echo $! >left; while kill -0 $! 2>/dev/null; do sleep 0.02; done`
	r := startPastTheLimit(t, startWorker, "setpriv", "--bounding-set", "-kill")
	r.finish()
	r.awaitLog("keeping the lock until its processes")
	if r.lockIsFree() || strings.Contains(r.read("log"), "without the lock") {
		t.Errorf("the worker does not run under the lock: %s", r.read("log"))
	}
	must(t, syscall.Kill(r.pid("left"), syscall.SIGKILL))
	if code := r.wait(); code != exitLost || !r.lockIsFree() {
		t.Errorf("exit code %d: %s", code, r.read("log"))
	}
}
