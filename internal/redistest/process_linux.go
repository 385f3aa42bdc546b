package redistest

import (
	"bytes"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"time"
)

// canPreload says that LD_PRELOAD works.
const canPreload = true

// DieWithParent lets a child be killed when the thread that started it ends, as it
// does when this process is killed. It does not get the signal of a Ctrl-C, which is for this process:
// that would wait in vain for what has just been started.
func DieWithParent(cmd *exec.Cmd) {
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL, Setpgid: true}
}

// awaitStopped waits until all threads of the process are stopped or gone.
func awaitStopped(pid int) { poll(5*time.Second, func() bool { return stopped(pid) }) }

func stopped(pid int) bool {
	threads, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/stat", pid)) // the pattern is valid
	for _, name := range threads {
		stat, err := os.ReadFile(name)
		if err != nil {
			continue // it has ended
		}
		// The state follows the name, which may itself contain parentheses.
		if i := bytes.LastIndexByte(stat, ')'); i < 0 || i+2 >= len(stat) || !bytes.ContainsRune([]byte("TtZX"), rune(stat[i+2])) {
			return false
		}
	}
	return true
}
