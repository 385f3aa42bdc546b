package main

import (
	"context"
	"errors"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"runtime"
	"slices"
	"syscall"
	"time"
)

// pollInterval is how often it is looked whether what a command has started has ended.
const pollInterval = 10 * time.Millisecond

// supervisor runs a command once, while locks are held.
type supervisor struct {
	argv, env      []string
	stdin          io.Reader
	stdout, stderr io.Writer

	owner   string          // $HOLDFAST_OWNER in env, by which the guard knows the processes of the command
	held    context.Context // the command is stopped when it is canceled
	onLoss  func()          // called before that
	leads   bool            // what the command leaves running is stopped too
	signals <-chan os.Signal
	grace   time.Duration
	warnf   func(format string, args ...any)

	guard     *guard
	group     *group
	suspended chan struct{}    // the terminal has stopped the command
	done      chan status      // how the command has ended
	kill      <-chan time.Time // when the grace is over; nil: it may go on
	over      bool             // the grace is over
	lost      bool
	final     bool // a signal has asked for the end, or the command cannot be started
	refused   bool // it was told that somebody cannot be ended
}

// status is how a command has ended.
type status struct {
	code   int
	signal os.Signal // that has ended it; nil: it has exited with code
	err    error     // why neither is known
}

// run starts the command and returns when it has ended. The error says why it cannot be started.
func (s *supervisor) run(path string) (status, error) {
	s.guard = newGuard(s.stderr, s.owner, s.grace)
	defer s.guard.stop()
	err := s.start(path, s.argv)
	if errors.Is(err, syscall.ENOEXEC) && shell != "" { // a script that does not name its shell
		err = s.start(shell, append([]string{shell, path}, s.argv[1:]...))
	}
	if err != nil {
		s.final = true
		return status{}, err
	}
	defer s.group.close()
	for len(s.signals) > 0 { // they came before the command was there
		s.group.pass(s.note(<-s.signals))
	}
	lost := s.held.Done()
	for {
		select {
		case sig := <-s.signals:
			s.group.forward(s.note(sig))
		case <-s.suspended:
			if !s.lost {
				s.group.suspend()
			}
		case <-lost:
			lost, s.lost = nil, true
			s.onLoss()
			s.terminate()
		case <-s.kill:
			s.over = true
			s.end()
		case ended := <-s.done:
			if s.lost {
				s.awaitDescendants()
				return ended, nil
			}
			if s.leads { // what it has left would work beside the next leader
				s.terminate()
				s.awaitDescendants()
			}
			return ended, nil
		}
	}
}

// note remembers a signal that asks for the end, and returns it. SIGHUP often asks for a reload.
func (s *supervisor) note(sig os.Signal) os.Signal {
	s.final = s.final || sig != syscall.SIGHUP && slices.Contains(terminatingSignals, sig)
	return sig
}

// terminate asks the command and all that it has started to end, and begins the grace.
func (s *supervisor) terminate() {
	s.group.terminate()
	s.kill = time.After(s.grace)
}

// start starts the command.
func (s *supervisor) start(path string, argv []string) error {
	cmd := exec.Command(path)
	cmd.Args = argv
	cmd.Env = s.env
	cmd.Stdin, cmd.Stdout, cmd.Stderr = s.stdin, s.stdout, s.stderr // files, which it gets as they are
	s.group = newGroup(cmd, s.guard)
	s.suspended, s.done = make(chan struct{}), make(chan status, 1)
	started := make(chan error, 1)
	go func() { // ends with the command
		// The kernel ends the command with the thread that has started it, see newGroup. So that
		// one must stay.
		runtime.LockOSThread()
		defer runtime.UnlockOSThread()
		err := s.group.launch()
		if err == nil {
			s.guard.protect(s.group)
		}
		started <- err
		if err == nil {
			s.done <- s.group.wait(s.suspended)
		}
	}()
	return <-started
}

// awaitDescendants waits, when the command itself has ended, for what it has started, and ends that by force
// when the grace is over.
func (s *supervisor) awaitDescendants() {
	ticker := time.NewTicker(pollInterval)
	defer ticker.Stop()
	for s.group.alive() {
		if s.over {
			s.end()
		}
		select {
		case <-s.kill:
			s.over = true
		case sig := <-s.signals:
			if slices.Contains(terminatingSignals, sig) {
				s.group.forward(s.note(sig))
			}
		case <-ticker.C:
		}
	}
	s.end()
}

// end ends all that is left by force, and tells of those where it cannot.
func (s *supervisor) end() {
	if refused := s.group.kill(); len(refused) > 0 && !s.refused {
		s.refused = true
		s.warnf("this user may not end process %v: it keeps running without the lock", refused)
	}
}

// notifyUnlessIgnored has signals sent to a channel, but not those that are ignored, as nohup has it: the command
// will ignore them, too.
func notifyUnlessIgnored(to chan<- os.Signal, signals []os.Signal) {
	for _, sig := range signals {
		if !signal.Ignored(sig) {
			signal.Notify(to, sig)
		}
	}
}
