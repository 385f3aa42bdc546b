//go:build !unix

package child

import (
	"os"
	"os/exec"
	"syscall"
)

const shell = "" // there is none that all have

var (
	TerminatingSignals = []os.Signal{os.Interrupt} // ends the wait for the lock
	OtherSignals       []os.Signal
)

// CatchSIGPIPE does nothing: there is no signal for a pipe that nobody reads.
func CatchSIGPIPE() {}

// InterruptSelf does nothing: shells here look at the exit code.
func InterruptSelf() {}

// group is a command. There are no process groups here, and no signals but the end by force.
type group struct{ cmd *exec.Cmd }

func newGroup(cmd *exec.Cmd, _ *guard) *group { return &group{cmd} }

func (g *group) launch() error { return g.cmd.Start() }

func (g *group) close() {}

func (g *group) wait(chan<- struct{}) Status {
	err := g.cmd.Wait() // its state tells
	if g.cmd.ProcessState == nil {
		return Status{Err: err}
	}
	return Status{Code: g.cmd.ProcessState.ExitCode()}
}

func (g *group) suspend() {}

// forward does nothing: the console has sent it to the command, too.
func (g *group) forward(os.Signal) {}

func (g *group) pass(os.Signal) {}

func (g *group) terminate() { g.kill() }

func (g *group) terminateRemaining() { g.kill() }

func (g *group) terminatedAsWhole() bool { return false }

func (g *group) forgetTerminationAsWhole() {}

func (g *group) kill() (refused []int) {
	_ = g.cmd.Process.Kill() // it may have ended
	return nil
}

func (g *group) alive() bool { return false }

func (g *group) recordSessions() {}

func (g *group) workers() []int { return nil }

func (g *group) forwardToWorkers(os.Signal) {}

func (g *group) terminateOrphans() bool { return false }

func reap() {}

func send([]int, ...syscall.Signal) (refused []int) { return nil }
