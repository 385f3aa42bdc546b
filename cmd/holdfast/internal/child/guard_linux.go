package child

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"syscall"
	"time"
)

const (
	// guardEnv is the variable in its environment that makes this program a guard.
	guardEnv = "HOLDFAST_GUARD"

	// guardArg is its argument, which ps shows.
	guardArg = "guard"
)

// guard is a process beside "holdfast run" that ends the command if that is killed. The kernel does so,
// too, see dieWithParent, but only with the command itself, and not if it has changed its user, as sudo does.
type guard struct {
	cmd  *exec.Cmd
	pipe io.Writer // whose end tells the guard that we have been killed
}

// guarded identifies the processes that a guard has to end.
type guarded struct {
	Owner string        `json:",omitempty"` // of the lock, which they have in their environment
	Grace time.Duration `json:",omitempty"` // between SIGTERM and SIGKILL
	PID   int           `json:",omitempty"` // the command
	Start uint64        `json:",omitempty"` // when that was started, see procStat
	Group int           `json:",omitempty"` // its process group; 0: others are in it, too
}

// newGuard starts a guard; nil if that cannot be, and without a file that it could write to. By the owner
// of the lock it knows a command that is being started.
func newGuard(stderr io.Writer, owner string, grace time.Duration) *guard {
	file, ok := stderr.(*os.File)
	if !ok {
		return nil
	}
	cmd := exec.Command("/proc/self/exe")
	cmd.Args = []string{os.Args[0], guardArg}
	cmd.Env = append(os.Environ(), guardEnv+"=1")
	cmd.Dir, cmd.Stderr = "/", file
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true} // what ends our process group does not end it
	pipe, err := cmd.StdinPipe()
	if err != nil || cmd.Start() != nil {
		return nil
	}
	g := &guard{cmd, pipe}
	g.tell(guarded{Owner: owner, Grace: grace})
	return g
}

// tell sends the guard the fields of w that are set.
func (g *guard) tell(w guarded) {
	_ = json.NewEncoder(g.pipe).Encode(w) // it may have been killed
}

func (g *guard) pid() int {
	if g == nil {
		return 0
	}
	return g.cmd.Process.Pid
}

// protect tells the guard which process the command is.
func (g *guard) protect(command *group) {
	if g == nil {
		return
	}
	w := guarded{PID: command.cmd.Process.Pid, Start: command.start}
	if command.id == w.PID {
		w.Group = command.id
	}
	g.tell(w)
}

// stop ends the guard.
func (g *guard) stop() {
	if g != nil {
		_ = g.cmd.Process.Kill()
		_ = g.cmd.Wait()
	}
}

// IsGuard reports whether "holdfast run" has started this process as its guard. No process that this one
// starts gets the mark.
func IsGuard() bool {
	_, marked := os.LookupEnv(guardEnv)
	_ = os.Unsetenv(guardEnv) // the name is valid
	return marked && len(os.Args) == 2 && os.Args[1] == guardArg
}

// RunGuard is the whole program of a guard.
func RunGuard(stdin io.Reader, warnf func(format string, args ...any)) {
	signal.Ignore(append([]os.Signal{syscall.SIGTSTP}, append(TerminatingSignals, OtherSignals...)...)...) // as systemd sends them to all
	_ = os.WriteFile("/proc/self/comm", []byte("hold-"+guardArg), 0)                                       // so that "killall holdfast" leaves it
	CatchSIGPIPE()
	in := json.NewDecoder(stdin)
	var w guarded
	for in.Decode(&w) == nil {
	}
	if w.Owner == "" {
		return
	}
	command, _ := os.FindProcess(w.PID) // never fails here
	warnf("holdfast run was killed, so its lock will expire; sending SIGTERM to its command, SIGKILL after %v", w.Grace)
	g := &group{cmd: &exec.Cmd{Process: command}, guarded: &w, id: w.Group, terminated: make(map[int]bool)}
	s := &Supervisor{Warnf: warnf, Grace: w.Grace, group: g}
	s.stopRemaining()
}

// isRoot reports whether a process belongs to the command, whatever its parent is by now.
func (w *guarded) isRoot(r procStat) bool {
	if r.pid == w.PID && r.start == w.Start || w.Group != 0 && r.group == w.Group {
		return true
	}
	environment, _ := os.ReadFile(fmt.Sprintf("/proc/%d/environ", r.pid)) // others' cannot always be read
	return bytes.Contains(append([]byte{0}, environment...), []byte("\x00HOLDFAST_OWNER="+w.Owner+"\x00"))
}
