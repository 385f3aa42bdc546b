//go:build unix

package child

import (
	"errors"
	"os"
	"os/exec"
	"os/signal"
	"slices"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

const (
	shell    = "/bin/sh"
	terminal = "/dev/tty" // that of this process, whatever stdin is

	// tidyTime is for programs that put the terminal in order before they let themselves be suspended.
	tidyTime = 100 * time.Millisecond

	// askedTime is how long a stop by SIGSTOP may be the answer to the terminal. Too short, and a slow
	// program stops without us: the terminal then hangs.
	askedTime = 10 * time.Second

	// haltLooks bounds the chase after a command that starts processes all the time.
	haltLooks = 20

	// haltTime bounds the wait for SIGSTOP to take effect.
	haltTime = 250 * time.Millisecond
)

var (
	// TerminatingSignals are the signals that end the wait for the lock. Later they go on to the command.
	TerminatingSignals = []os.Signal{syscall.SIGINT, syscall.SIGTERM, syscall.SIGHUP, syscall.SIGQUIT}

	// OtherSignals are those that only a command can make something of.
	OtherSignals = []os.Signal{syscall.SIGUSR1, syscall.SIGUSR2, syscall.SIGWINCH}

	// stopping are those by which a terminal asks to stop.
	stopping = []os.Signal{syscall.SIGTSTP, syscall.SIGTTIN}

	// typed are those that a terminal itself sends, to all in the foreground.
	typed = []os.Signal{syscall.SIGINT, syscall.SIGQUIT, syscall.SIGWINCH}
)

// CatchSIGPIPE lets a write to a pipe that nobody reads any more fail, as to any other file: it would
// end this process, and leave the command without its lock. The command itself gets the signal as
// ever, which a signal that is ignored would change.
func CatchSIGPIPE() {
	if !signal.Ignored(syscall.SIGPIPE) {
		signal.Notify(make(chan os.Signal, 1), syscall.SIGPIPE)
	}
}

// InterruptSelf ends this process by SIGINT. An exit status would tell a shell that the interrupt was
// dealt with: it would go on with its script.
//
// In a container's process 1 it returns at once. The kernel would drop the signal, and Go's runtime would then exit with 2.
func InterruptSelf() {
	if os.Getpid() == 1 {
		return
	}
	signal.Reset(os.Interrupt)
	_ = syscall.Kill(os.Getpid(), syscall.SIGINT)
	time.Sleep(time.Second) // it comes before that, if it is not ignored
}

// group is a command, with what it has started.
//
// On a terminal the command stays in our process group. So it is in the foreground when we are, and the
// rest of a pipeline with it, and the shell suspends and resumes us as one job. Else it has a group of
// its own: a signal to ours, which we pass on, would reach it twice.
type group struct {
	cmd      *exec.Cmd
	guard    *guard                    // nil: there is none
	guarded  *guarded                  // nil: this is no guard, but the parent of the command
	id       int                       // its process group
	start    uint64                    // see recordStart
	sessions []int                     // see recordSessions
	stops    chan os.Signal            // by which the terminal asks
	asked    atomic.Pointer[time.Time] // when the terminal has asked all in our group to stop; nil: dealt with

	terminated map[int]bool // the processes that were sent SIGTERM, which many take as an order to abort if it comes twice
}

// newGroup prepares a command.
func newGroup(cmd *exec.Cmd, guard *guard) *group {
	tty, err := os.Open(terminal)
	if err == nil {
		_ = tty.Close() // it was only read
	}
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: err != nil}
	dieWithParent(cmd.SysProcAttr)
	becomeSubreaper()
	g := &group{cmd: cmd, guard: guard, stops: make(chan os.Signal, 1), terminated: make(map[int]bool)}
	NotifyUnlessIgnored(g.stops, stopping) // before the command can ask for them
	return g
}

// launch starts the command.
func (g *group) launch() error {
	// We ignore SIGTTOU, so that what we write from the background comes through. The command would
	// inherit that, but it does not inherit a handler.
	if signal.Ignored(syscall.SIGTTOU) {
		signal.Notify(make(chan os.Signal, 1), syscall.SIGTTOU)
	}
	err := g.cmd.Start()
	signal.Ignore(syscall.SIGTTOU)
	if err != nil {
		g.close()
		return err
	}
	if g.id = unix.Getpgrp(); g.cmd.SysProcAttr.Setpgid {
		g.id = g.cmd.Process.Pid
	}
	g.recordStart()
	// We stop when the command has stopped, see suspend. It may not do so at these signals, and would
	// work on while nobody renews the lock.
	signal.Notify(g.stops, stopping...)
	go func() { // ends with close
		for range g.stops {
			g.noteAsked()
		}
	}()
	return nil
}

// close is called when the command has ended, or could not be started.
func (g *group) close() {
	signal.Stop(g.stops)
	close(g.stops)
}

func (g *group) noteAsked() {
	now := time.Now()
	g.asked.Store(&now)
}

// wait returns when the command has ended, with its exit status. It tells suspended each time
// that the command has stopped for its terminal.
func (g *group) wait(suspended chan<- struct{}) Status {
	for {
		var state syscall.WaitStatus
		pid, err := syscall.Wait4(-1, &state, syscall.WUNTRACED, nil) // also for those that we have adopted
		switch {
		case errors.Is(err, syscall.EINTR):
		case err != nil:
			return Status{Err: err}
		case pid != g.cmd.Process.Pid:
		case state.Exited():
			return Status{Code: state.ExitStatus()}
		case state.Signaled():
			return Status{Signal: state.Signal()}
		case g.forTerminal(state.StopSignal()):
			suspended <- struct{}{}
		}
	}
}

// reap collects the adopted processes that have ended, which wait does only while the command runs. To a program that
// waits for its daemon, a zombie is still alive.
func reap() {
	for {
		pid, _ := syscall.Wait4(-1, nil, syscall.WNOHANG, nil)
		if pid <= 0 {
			return
		}
	}
}

// forTerminal reports whether a stop of the command is one that the shell is to see. One by SIGSTOP may be
// that of another holdfast below us, see suspend. Else somebody has stopped the command alone, and will
// not think of us when it is to go on.
func (g *group) forTerminal(sig syscall.Signal) bool {
	if g.id != unix.Getpgrp() {
		return false
	}
	asked := g.asked.Swap(nil)
	return sig != syscall.SIGSTOP || asked != nil && time.Since(*asked) < askedTime
}

// suspend stops this process as its command was, and returns when both go on. What the command has
// started may have taken no notice of the terminal, and must not work on: nobody renews the lock.
func (g *group) suspend() {
	resumed := make(chan os.Signal, 1)
	signal.Notify(resumed, syscall.SIGCONT)
	defer signal.Stop(resumed)
	select {
	case <-resumed: // all in our group were
		return
	case <-time.After(tidyTime):
	}
	halted := g.halt(false)
	_ = syscall.Kill(os.Getpid(), syscall.SIGSTOP) // which may take effect only after the call
	<-resumed
	send(halted, syscall.SIGCONT)
}

// halt suspends the descendants and returns them, children first: a shell that goes on before its children would
// see them suspended. Who is suspended starts nobody. So when a look finds nobody new, these are all,
// and a signal to them reaches each once, and none that they start because of it.
func (g *group) halt(sameGroup bool) (halted []int) {
	g.asked.Store(nil) // if the command stops now, it is not for the terminal
	end := time.Now().Add(haltTime)
	for range haltLooks {
		pids := slices.DeleteFunc(g.descendants(sameGroup), func(pid int) bool { return slices.Contains(halted, pid) })
		if len(pids) == 0 {
			break
		}
		refused := send(pids, syscall.SIGSTOP)
		for _, pid := range pids { // a fork that is under way is completed first, and the next look must see it
			for isRunning(pid) && !slices.Contains(refused, pid) && time.Now().Before(end) {
				time.Sleep(time.Millisecond)
			}
		}
		halted = append(halted, pids...)
	}
	slices.Reverse(halted)
	return halted
}

// forward passes a signal on, but not one that the terminal has sent to the command, too.
func (g *group) forward(sig os.Signal) {
	if !slices.Contains(typed, sig) || !g.inForeground() {
		g.pass(sig)
	}
}

// pass passes a signal on.
func (g *group) pass(sig os.Signal) {
	n, _ := sig.(syscall.Signal)
	switch {
	case slices.Contains(OtherSignals, sig): // which ends who does not know it
		send([]int{g.cmd.Process.Pid}, n)
	case g.id != unix.Getpgrp(): // the kernel lets nobody slip through
		g.recordSignal(g.descendants(true), n)
		send([]int{-g.id}, n, syscall.SIGCONT)
	default: // others share the group
		g.deliver(g.halt(true), n)
	}
}

// deliver sends a signal to processes, and resumes those that are suspended.
func (g *group) deliver(pids []int, sig syscall.Signal) {
	g.recordSignal(pids, sig)
	send(pids, sig, syscall.SIGCONT)
}

// recordSignal remembers the receivers of a SIGTERM.
func (g *group) recordSignal(pids []int, sig syscall.Signal) {
	if sig != syscall.SIGTERM {
		return
	}
	for _, pid := range pids {
		g.terminated[pid] = true
	}
}

// inForeground reports whether the command gets what is typed at the terminal together with us.
func (g *group) inForeground() bool {
	tty, err := os.Open(terminal)
	if err != nil {
		return false
	}
	defer func() { _ = tty.Close() }() // it was only read
	front, err := unix.IoctlGetInt(int(tty.Fd()), unix.TIOCGPGRP)
	return err == nil && front == unix.Getpgrp() && front == g.id
}

// terminate asks all to end, also who is suspended.
func (g *group) terminate() {
	halted := g.halt(false)

	// A program in a session of its own is still a worker after its parent has ended. A halted parent starts no further one.
	g.recordSessions()
	send(halted, syscall.SIGTERM, syscall.SIGCONT)
}

// terminateRemaining is terminate for those that have not been sent SIGTERM yet.
func (g *group) terminateRemaining() {
	for _, pid := range g.halt(false) {
		if g.terminated[pid] {
			send([]int{pid}, syscall.SIGCONT)
		} else {
			g.deliver([]int{pid}, syscall.SIGTERM)
		}
	}
}

// kill ends all by force. It returns those that we may not end: they are of another user.
func (g *group) kill() (refused []int) { return send(g.descendants(false), syscall.SIGKILL) }

// alive reports whether somebody is left that we may end.
func (g *group) alive() bool {
	return slices.ContainsFunc(g.descendants(false), func(pid int) bool { return syscall.Kill(pid, 0) == nil })
}

// forwardToWorkers is forward for a command that has ended. It also reaches the workers in other process groups.
func (g *group) forwardToWorkers(sig os.Signal) {
	inGroup := g.descendants(true)
	others := slices.DeleteFunc(g.workers(), func(pid int) bool { return slices.Contains(inGroup, pid) })
	g.forward(sig)
	n, _ := sig.(syscall.Signal)
	g.deliver(others, n)
}

// send sends signals to processes, and returns those that we may not send them to. One that has ended
// does not mind.
func send(pids []int, signals ...syscall.Signal) (refused []int) {
	for _, pid := range pids {
		for _, sig := range signals {
			if errors.Is(syscall.Kill(pid, sig), syscall.EPERM) {
				refused = append(refused, pid)
				break
			}
		}
	}
	return refused
}
