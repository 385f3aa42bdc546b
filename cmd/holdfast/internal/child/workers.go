package child

import (
	"os"
	"slices"
	"syscall"
	"time"
)

const (
	// maxPollInterval is what pollInterval grows to in a wait without a limit.
	maxPollInterval = 200 * time.Millisecond

	// announceAfter is how long the wait for workers lasts before the user is told of it.
	announceAfter = time.Second
)

// awaitWorkers sends SIGTERM to the programs of a command that a signal has ended, and waits for them, or until the locks
// are lost. A shell dies at once, while the program that it has called may still be finishing.
func (s *Supervisor) awaitWorkers(ended Status) {
	handling := s.signalInProgress(ended)
	// A program that survives a hang-up is meant to, as under nohup. The terminal's signal may end the command before we receive it.
	hungUp := s.received == syscall.SIGHUP || ended.Signal == syscall.SIGHUP
	graceOver, announce := time.After(s.Grace), time.After(announceAfter)
	for pause := pollInterval; ; pause = min(2*pause, maxPollInterval) {
		if !hungUp {
			s.group.terminateOrphans(handling)
		}
		workers := s.remainingWorkers()
		if len(workers) == 0 {
			return
		}
		select {
		case <-s.Held.Done():
			s.lose()
			return
		case sig := <-s.Signals:
			// Before the announcement this may still be the keystroke that has ended the command.
			announced := announce == nil
			if announced && (sig == syscall.SIGINT || sig == syscall.SIGQUIT) {
				s.killWorkers()
				return
			}
			if sig == syscall.SIGHUP {
				hungUp = true
			}
			if slices.Contains(TerminatingSignals, sig) {
				s.group.forwardToWorkers(sig)
			}
		case <-graceOver:
			handling = nil
		case <-announce:
			announce = nil
			s.Warnf("the command has ended; keeping the lock until its processes %v have ended too (Ctrl-C or SIGINT kills them)", workers)
		case <-time.After(pause):
		}
	}
}

// signalInProgress returns the signal that the command's programs may be handling, or nil. They get the grace
// for that, because SIGTERM would abort their cleanup.
func (s *Supervisor) signalInProgress(ended Status) os.Signal {
	switch ended.Signal {
	case syscall.SIGINT: // a terminal's signal may end the command before we receive it
		return ended.Signal
	case nil, syscall.SIGTERM:
		// A script's trap may have sent SIGTERM to its programs, or somebody has sent it to the whole group.
		return syscall.SIGTERM
	}
	return s.received
}

// remainingWorkers returns the workers that have not ended, also those that this user has no permission to signal.
func (s *Supervisor) remainingWorkers() []int {
	defer reap()
	workers := s.group.workers()
	if len(workers) == 0 {
		workers = s.group.workers() // one may have started another and ended while the first list was read
	}
	return workers
}

// killWorkers kills the workers, and waits until they are gone. One may be stuck in the kernel, so another signal ends that wait.
// It does not wait for those that this user has no permission to kill, but warns of them.
func (s *Supervisor) killWorkers() {
	for workers := s.remainingWorkers(); len(workers) > 0; workers = s.remainingWorkers() {
		refused := send(workers, syscall.SIGKILL)
		if len(refused) == len(workers) {
			s.warnOfRefusal(refused)
			return
		}
		select {
		case sig := <-s.Signals:
			if slices.Contains(TerminatingSignals, sig) {
				return
			}
		case <-time.After(pollInterval):
		}
	}
}
