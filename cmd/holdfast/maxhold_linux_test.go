package main

import (
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/holdfast-go/holdfast/internal/redistest"
)

// startPastTheLimit starts a script that runs setUp, and then outlasts SIGTERM until [scriptRun.finish]. It returns once the script
// has got that far and has received the SIGTERM of --max-hold. If the limit has come first, it starts again with a longer one.
func startPastTheLimit(t *testing.T, setUp string, wrapper ...string) *scriptRun {
	t.Helper()
	script := `echo $$ >script; ` + setUp + `; trap "echo yes >ready" TERM; until test -e finish; do sleep 0.02; done`
	for limit := 200 * time.Millisecond; limit < patience; limit *= 2 {
		r := &scriptRun{t: t, server: redistest.Start(t), dir: t.TempDir(), wrapper: wrapper}
		log, err := os.Create(filepath.Join(r.dir, "log"))
		must(t, err)
		r.start(log, "run", t.Name(), "--max-hold", limit.String(), "--grace", "10m", "--ttl", "1h", "--", "sh", "-c", script)
		r.awaitLog("time limit (--max-hold")
		redistest.Eventually(t, patience, "the script is ready or has ended", func() bool {
			return r.read("ready") != "" || r.read("script") == "" || !lives(r.read("script"))
		})
		if r.read("ready") != "" {
			return r
		}
		_ = r.cmd.Process.Kill() // It may have ended.
		r.wait()
	}
	t.Fatal("the script never gets ready")
	return nil
}

func (r *scriptRun) finish() { must(r.t, os.WriteFile(filepath.Join(r.dir, "finish"), nil, 0o600)) }

func (r *scriptRun) awaitLog(text string) {
	redistest.Eventually(r.t, patience, "holdfast says: "+text, func() bool { return strings.Contains(r.read("log"), text) })
}

// The exit code is 70 anyway, so only the message tells the user of the loss.
func TestLossAfterTheTimeLimitIsReported(t *testing.T) {
	t.Parallel()
	r := startPastTheLimit(t, "true")
	r.breakLock()
	r.awaitLog("the command had not stopped yet")
	r.finish()
	if code := r.wait(); code != exitLost {
		t.Errorf("exit code %d: %s", code, r.read("log"))
	}
}

func TestFailedReleaseAfterTheTimeLimitIsReported(t *testing.T) {
	t.Parallel()
	r := startPastTheLimit(t, "true")
	r.server.Kill()
	r.finish()
	if code := r.wait(); code != exitLost || !strings.Contains(r.read("log"), "could not be released") {
		t.Errorf("exit code %d: %s", code, r.read("log"))
	}
}

func TestTimeLimitKeepsTheLockForAWorkerOfAnotherUser(t *testing.T) {
	t.Parallel()
	if os.Getuid() != 0 {
		t.Skip("only root can change its user")
	}
	for name, session := range map[string]string{"in the session of the script": "", "in a session of its own": "setsid"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()

			// Without the capability to kill, root may signal only its own processes, like any other user.
			startWorker := session + ` setpriv --reuid 65534 sleep 600 & echo $! >left; while kill -0 $! 2>/dev/null; do sleep 0.02; done`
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
		})
	}
}
