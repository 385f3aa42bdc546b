package main

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/internal/redistest"
)

const (
	ctrlC = "\x03"
	ctrlZ = "\x1a"
)

// session is a shell with job control on a terminal of its own.
type session struct {
	testing.TB
	server   *redistest.Server
	terminal *os.File

	mu     sync.Mutex
	screen string // what is yet to be seen
}

// newSession starts a shell that finds holdfast, and a server for it.
func newSession(t *testing.T) *session {
	t.Helper()
	server := redistest.Start(t)
	dir := t.TempDir()
	self, err := os.Executable()
	must(t, err)
	must(t, os.Symlink(self, filepath.Join(dir, "holdfast")))

	terminal, err := os.OpenFile("/dev/ptmx", os.O_RDWR|syscall.O_NOCTTY, 0)
	must(t, err)
	must(t, unix.IoctlSetPointerInt(int(terminal.Fd()), unix.TIOCSPTLCK, 0))
	number, err := unix.IoctlGetInt(int(terminal.Fd()), unix.TIOCGPTN)
	must(t, err)
	tty, err := os.OpenFile(fmt.Sprintf("/dev/pts/%d", number), os.O_RDWR|syscall.O_NOCTTY, 0)
	must(t, err)

	// If the tests run in the background, the shell would inherit SIGINT and SIGQUIT as ignored.
	cmd := exec.Command("env", "--default-signal", "sh", "-i")
	cmd.Dir = dir
	cmd.Env = append(os.Environ(), "HOLDFAST_CHILD=holdfast", "REDIS_URL=redis://"+server.Addr(),
		"PATH="+dir+":"+os.Getenv("PATH"), "ENV=")
	cmd.Stdin, cmd.Stdout, cmd.Stderr = tty, tty, tty
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Setctty: true}
	must(t, cmd.Start())
	must(t, tty.Close()) // the shell has its own
	s := &session{TB: t, server: server, terminal: terminal}
	t.Cleanup(func() {
		if t.Failed() {
			s.mu.Lock()
			t.Logf("on the screen: %q", s.screen)
			s.mu.Unlock()
		}
		_ = syscall.Kill(cmd.Process.Pid, syscall.SIGKILL) // which hangs up on all the rest
		_ = cmd.Wait()
		_ = terminal.Close()
	})
	go s.watch() // ends with the last process on the terminal
	// Without noflsh a typed signal would take along what was typed next.
	s.enter("stty -echo noflsh; echo rea''dy")
	s.see("ready")
	return s
}

// inSession runs a subtest beside the others, in a session of its own.
func inSession(t *testing.T, name string, fn func(t *testing.T, s *session)) {
	t.Run(name, func(t *testing.T) {
		t.Parallel()
		fn(t, newSession(t))
	})
}

func (s *session) watch() {
	buffer := make([]byte, 1<<10)
	for {
		n, err := s.terminal.Read(buffer)
		s.mu.Lock()
		s.screen += string(buffer[:n])
		s.mu.Unlock()
		if err != nil {
			return
		}
	}
}

func (s *session) keys(keys string) {
	if _, err := s.terminal.WriteString(keys); err != nil {
		s.Fatal(err)
	}
}

func (s *session) enter(line string) { s.keys(line + "\n") }

// see waits until a text comes, and returns what has come before it.
func (s *session) see(text string) (before string) {
	s.Helper()
	redistest.Eventually(s, patience, "see "+text, func() bool {
		s.mu.Lock()
		defer s.mu.Unlock()
		found := false
		if before, _, found = strings.Cut(s.screen, text); found {
			s.screen = s.screen[len(before)+len(text):]
		}
		return found
	})
	return before
}

// match waits until what has come matches a pattern.
func (s *session) match(pattern string) {
	s.Helper()
	redistest.Eventually(s, patience, "match "+pattern, func() bool {
		s.mu.Lock()
		defer s.mu.Unlock()
		return regexp.MustCompile(pattern).MatchString(s.screen)
	})
}

// stopped waits until the two processes in the file pids are suspended.
const stopped = `until test "$(ps -o stat= -p $(tr ' ' , <pids) | grep -c '^T')" = 2; do sleep 0.1; done; echo both stopped`

func TestTerminalSuspends(t *testing.T) {
	t.Parallel()
	redistest.Need(t)

	inSession(t, "Ctrl-Z suspends the command and with it each holdfast", func(t *testing.T, s *session) {
		s.enter(`holdfast run outer -- holdfast run k -- sh -c 'echo $$ $PPID >pids; echo begun; read x; echo got $x' | cat`)
		s.see("begun")
		s.keys(ctrlZ)
		s.see("Stopped") // else the command reads what is typed next
		s.enter(stopped)
		s.see("both stopped")
		s.enter("fg")
		s.enter("word")
		s.see("got word")
	})

	inSession(t, "What the command has put into a group of its own is suspended, too", func(t *testing.T, s *session) {
		s.enter(`cat >stray.sh; holdfast run k -- sh -c 'setsid sh stray.sh & until test -s pids; do sleep 0.1; done
			echo $$ >>pids; echo begun; read x; >go; wait; echo got $x'`)
		s.enter(`echo $$ >pids; until test -e go; do sleep 0.1; done; echo went on`)
		s.keys("\x04")
		s.see("begun")
		s.keys(ctrlZ)
		s.see("Stopped")
		s.enter(stopped)
		s.see("both stopped")
		s.enter("fg")
		s.enter("word")
		s.see("went on")
		s.see("got word")
	})

	inSession(t, "Who is not suspended keeps the lock", func(t *testing.T, s *session) {
		s.enter(`holdfast run k --ttl 10s -- sh -c 'trap "" TSTP; echo begun; read x; echo got $x'; echo status $?`)
		s.see("begun")
		s.keys(ctrlZ)
		last := s.server.Admin().PTTL(t.Context(), "k").Val()
		redistest.Eventually(t, patience, "the lock is renewed", func() bool {
			before := last
			last = s.server.Admin().PTTL(t.Context(), "k").Val()
			return last > before
		})
		s.enter("word")
		s.see("got word")
		s.see("status 0")
	})

	inSession(t, "A lease that has ended meanwhile ends the command", func(t *testing.T, s *session) {
		s.enter(`holdfast run k --ttl 10s -- sh -c 'echo begun; exec sleep 60' </dev/null`)
		s.see("begun")
		s.keys(ctrlZ)
		s.see("Stopped")
		must(t, s.server.Admin().PExpire(t.Context(), "k", time.Millisecond).Err()) // sooner than by itself
		s.enter("holdfast run k -- echo next")
		s.see("next")
		s.enter("fg; echo status $?")
		s.see("status 70")
	})
}

func TestTerminalSignals(t *testing.T) {
	t.Parallel()
	redistest.Need(t)

	inSession(t, "A signal also reaches who is being started", func(t *testing.T, s *session) {
		s.enter(`cat >many.sh`)
		s.enter(`for i in $(seq 200); do
			test $i = 20 && kill -TERM $PPID
			(sleep 10; echo survived) &
		done
		wait`)
		s.keys("\x04")
		for _, run := range []string{"holdfast run", "setsid holdfast run"} { // in our process group, and in its own
			s.enter(run + ` k -- sh many.sh | cat; echo ov''er`) // cat ends with the last that can write
			if before := s.see("over"); strings.Contains(before, "survived") {
				t.Errorf("%s: %q", run, before)
			}
		}
	})

	inSession(t, "A signal reaches a command that has left the job", func(t *testing.T, s *session) {
		s.enter(`holdfast run k -- setsid sh -c 'kill -TERM $PPID; exec sleep 60'; echo status $?`)
		s.see("status 143")
	})

	inSession(t, "A signal leaves alone who is started to tidy up", func(t *testing.T, s *session) {
		s.enter(`holdfast run k -- sh -c 'trap "sh -c \"sleep 0.2; echo tidy\"; exit 3" TERM; kill -TERM $PPID; while :; do sleep 0.1; done'; echo status $?`)
		if before := s.see("status 3"); !strings.Contains(before, "tidy") {
			t.Errorf("%q", before)
		}
	})

	inSession(t, "A pipeline is in the foreground as a whole", func(t *testing.T, s *session) {
		s.enter(`holdfast run k -- sh -c 'echo one; read x </dev/tty; echo $x' | (
			read x; echo saw $x; read x; echo saw $x; read x </dev/tty; echo got $x)`)
		s.see("saw one")
		s.enter("two")
		s.see("saw two")
		s.enter("three")
		s.see("got three")
	})

	inSession(t, "A question in the background suspends both", func(t *testing.T, s *session) {
		s.enter(`holdfast run k -- sh -c 'echo $$ $PPID >pids; echo begun; read x </dev/tty; echo got $x' </dev/null &`)
		s.see("begun")
		s.enter(stopped)
		s.see("both stopped")
		s.enter("fg")
		s.enter("word")
		s.see("got word")
	})
}

func TestTerminalInterrupts(t *testing.T) {
	t.Parallel()
	redistest.Need(t)

	inSession(t, "Ctrl-C reaches the command once and ends a script", func(t *testing.T, s *session) {
		s.enter(`cat >loop.sh; sh loop.sh`)
		s.enter(`for i in 1 2; do echo item $i; holdfast run k -- sh -c 'trap "trap - INT; echo caught" INT; echo begun; while :; do sleep 0.1; done'; done`)
		s.keys("\x04")
		s.see("begun")
		s.keys(ctrlC)
		s.see("caught")
		s.enter("") // the command is still there
		s.keys(ctrlC)
		s.enter("echo status $?") // on a line of its own, which the interrupt leaves
		if before := s.see("status 130"); strings.Contains(before, "item") {
			t.Errorf("the loop went on: %q", before)
		}
	})

	inSession(t, "Ctrl-C ends the wait and a script", func(t *testing.T, s *session) {
		l, err := holdfast.New(s.server.Admin())
		must(t, err)
		t.Cleanup(func() { _ = l.Close() })
		_, err = l.TryAcquire(t.Context(), "k")
		must(t, err)
		s.enter(`sh -c 'holdfast run k -- true; echo went on'`)
		redistest.Eventually(t, patience, "it waits", func() bool {
			info, err := l.Inspect(t.Context(), "k")
			return err == nil && len(info.Waiters) == 1
		})
		s.keys(ctrlC)
		s.enter("echo status $?") // on a line of its own, which the interrupt leaves
		if before := s.see("status 130"); strings.Contains(before, "went on") {
			t.Errorf("the script went on: %q", before)
		}
	})
}

func TestTerminalOutput(t *testing.T) {
	t.Parallel()
	redistest.Need(t)

	inSession(t, "Watch draws a table", func(t *testing.T, s *session) {
		var first *holdfast.Lock
		for _, holder := range []string{"keeper", "waiter"} {
			l, err := holdfast.New(s.server.Admin(), holdfast.WithHolder(holder))
			must(t, err)
			t.Cleanup(func() { _ = l.Close() })
			if first == nil {
				first, err = l.Acquire(t.Context(), "w1", holdfast.WithWait(patience))
				must(t, err)
				continue
			}
			for range 2 {
				go func() { _, _ = l.Acquire(context.Background(), "w1") }() // ends with the Locker
			}
		}
		s.enter(`holdfast watch 'w*' --every 50ms`)
		s.match(`KEY +HOLDER +TTL +WAITERS`)
		s.match(`w1 +keeper +\d.*s +2 +\[#+\.*\]`)
		must(t, first.Release())
		s.match(`w1 +waiter +\d.*s +1 +\[#+\.*\]`)
		s.keys(ctrlC)
		s.enter("echo status $?") // on a line of its own, which the interrupt leaves
		s.see("status 0")
	})

	inSession(t, "Watch quits on q, also after a suspension", func(t *testing.T, s *session) {
		s.enter(`before=$(stty -g); holdfast watch k --every 50ms`)
		s.see("WAITERS")
		s.keys(ctrlZ)
		s.see("Stopped")
		s.enter(`test "$before" = "$(stty -g)" && fg; echo status $?`)
		s.see("WAITERS")
		s.keys("q")
		s.see("status 0")
		s.enter(`test "$before" = "$(stty -g)" && echo rest''ored`)
		s.see("restored")
	})

	inSession(t, "Run says for whom it waits", func(t *testing.T, s *session) {
		lock := holdLock(t, s.server.Admin(), "lock:k")
		s.enter(`holdfast run free k --prefix lock: --timeout 1m -- echo ha''s run`)
		s.see("holdfast: waiting for lock:k, held by keeper")
		must(t, lock.Release())
		if more := s.see("has run"); strings.TrimSpace(more) != "" {
			t.Errorf("more than one line: %q", more)
		}

		holdLock(t, s.server.Admin(), "book", holdfast.Shared())
		s.enter(`holdfast run book --shared -- true; holdfast run book --quiet --wait 10ms -- true; echo do''ne`)
		if said := s.see("done"); strings.Contains(said, "waiting for") {
			t.Errorf("beside a reader, or with --quiet: %q", said)
		}
	})

	inSession(t, "A command that cannot be started leaves the terminal alone", func(t *testing.T, s *session) {
		s.enter(`echo '#!/no/such/shell' >bad; chmod +x bad`)
		s.enter(`sh -c 'holdfast run k -- ./bad; echo status $?; read x; echo got $x'`)
		s.see("status 127")
		s.enter("word")
		s.see("got word")
	})
}
