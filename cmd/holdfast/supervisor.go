package main

import (
	"context"
	"errors"
	"os"
	"os/exec"
	"regexp"
	"runtime"
	"slices"
	"strconv"
	"syscall"
	"time"

	"github.com/holdfast-go/holdfast"
)

// pollInterval is how often it is looked whether what a command has started has ended.
const pollInterval = 10 * time.Millisecond

// supervisor runs a command once, while locks are held.
type supervisor struct {
	i       *invocation
	locks   []*holdfast.Lock
	held    context.Context // ends with the first of them
	signals <-chan os.Signal
	grace   time.Duration

	guard     *guard
	group     *group
	suspended chan struct{}    // the terminal has stopped the command
	done      chan error       // how the command has ended
	kill      <-chan time.Time // when the grace is over; nil: it may go on
	over      bool             // the grace is over
	lost      bool
	final     bool // a signal has asked for the end, or the command cannot be started
	refused   bool // it was told that somebody cannot be ended
}

// run starts the command and returns when it has ended, with its exit status as an error.
func (s *supervisor) run(path string) error {
	s.guard = newGuard(s.i.stderr, s.locks[0].Owner(), s.grace)
	defer s.guard.stop()
	err := s.start(path, s.i.argv)
	if errors.Is(err, syscall.ENOEXEC) && shell != "" { // a script that does not name its shell
		err = s.start(shell, append([]string{shell, path}, s.i.argv[1:]...))
	}
	if err != nil {
		s.final = true
		return s.i.cannotRun(err)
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
			s.i.warnf("%s; SIGTERM to the command, SIGKILL after %v", message(context.Cause(s.held)), s.grace)
			s.terminate()
		case <-s.kill:
			s.over = true
			s.end()
		case err := <-s.done:
			if s.lost {
				s.awaitDescendants()
				return &exitError{code: exitLost}
			}
			if s.i.command.leads { // what it has left would work beside the next leader
				s.terminate()
				s.awaitDescendants()
			}
			return err
		}
	}
}

// note remembers a signal that asks for the end, and returns it. SIGHUP often asks for a reload.
func (s *supervisor) note(sig os.Signal) os.Signal {
	s.final = s.final || sig != syscall.SIGHUP && slices.Contains(terminatingSignals, sig)
	return sig
}

// runsAgain reports whether the command is a leader's, and is to run again after it has ended with status.
func (s *supervisor) runsAgain(status error) bool {
	return s.i.command.leads && status != nil && !s.final && exitCode(status) != exitCode(signalled(syscall.SIGHUP))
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
	cmd.Env = environment(s.locks)
	cmd.Stdin, cmd.Stdout, cmd.Stderr = s.i.stdin, s.i.stdout, s.i.stderr // files, which it gets as they are
	s.group = newGroup(cmd, s.guard)
	s.suspended, s.done = make(chan struct{}), make(chan error, 1)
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
		s.i.warnf("this user may not end process %v: it keeps running without the lock", refused)
	}
}

// lockVariable matches what environment sets. If it is inherited, it is another lock's.
var lockVariable = regexp.MustCompile(`^HOLDFAST_(KEY|OWNER|TOKEN|SLOT|TICK)(_[0-9]+)?=`)

// environment is that of the command.
func environment(locks []*holdfast.Lock) []string {
	env := slices.DeleteFunc(os.Environ(), lockVariable.MatchString)
	add := func(suffix string, lock *holdfast.Lock) {
		env = append(env, "HOLDFAST_KEY"+suffix+"="+lock.Key(), "HOLDFAST_OWNER"+suffix+"="+lock.Owner())
		if lock.Token() != 0 {
			env = append(env, "HOLDFAST_TOKEN"+suffix+"="+strconv.FormatInt(int64(lock.Token()), 10))
		}
		if len(lock.Slots()) > 0 {
			env = append(env, "HOLDFAST_SLOT"+suffix+"="+strconv.Itoa(lock.Slot()))
		}
	}
	if tick := holdfast.TickFrom(locks[0].Context()); !tick.IsZero() {
		env = append(env, "HOLDFAST_TICK="+tick.UTC().Format(time.RFC3339Nano))
	}
	if add("", locks[0]); len(locks) > 1 {
		for n, lock := range locks {
			add("_"+strconv.Itoa(n+1), lock)
		}
	}
	return env
}
