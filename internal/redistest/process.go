package redistest

import (
	"os"
	"os/exec"
	"runtime"
	"time"
)

// pipeLimit is how long the output of a process that has ended may stay open, which
// a process that it started in turn can hold.
const pipeLimit = time.Second

// process is a child process that has been started and is waited for. It is safe for
// concurrent use.
type process struct {
	cmd  *exec.Cmd
	done chan struct{} // closed when it has ended, and cmd.ProcessState is there
}

// startProcess starts cmd. The caller must kill the process in the end.
func startProcess(cmd *exec.Cmd) (*process, error) {
	DieWithParent(cmd)
	cmd.WaitDelay = pipeLimit
	p, started := &process{cmd: cmd, done: make(chan struct{})}, make(chan error)
	go func() { // ended by the child's end, in the last resort by kill
		// On Linux a child dies with the thread that has started it, so that thread must stay.
		runtime.LockOSThread()
		defer runtime.UnlockOSThread()
		defer close(p.done)
		started <- cmd.Start()
		_ = cmd.Wait() // how it ended is in cmd.ProcessState
	}()
	return p, <-started
}

// StartProcess starts a command that is killed with this process, where the system can do that. The
// caller must kill it in the end.
func StartProcess(cmd *exec.Cmd) (kill func(), err error) {
	p, err := startProcess(cmd)
	if err != nil {
		return nil, err
	}
	return p.kill, nil
}

func (p *process) pid() int { return p.cmd.Process.Pid }

func (p *process) stop() error { return Suspend(p.cmd.Process) }
func (p *process) cont() error { return Resume(p.cmd.Process) }

// Suspend stops a process (SIGSTOP), and returns when it does nothing more: the signal
// alone would let it answer one more request.
func Suspend(p *os.Process) error {
	if err := suspend(p); err != nil {
		return err
	}
	awaitStopped(p.Pid)
	return nil
}

func (p *process) alive() bool {
	select {
	case <-p.done:
		return false
	default:
		return true
	}
}

// kill ends the process, also a suspended one, and waits for it.
func (p *process) kill() {
	_ = p.cmd.Process.Kill() // an error says that it has ended
	<-p.done
}
