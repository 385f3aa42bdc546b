// Package stage runs the examples in which a process is paused: it starts the program again
// as workers, prints what they say, and stops and continues them. It is not safe for
// concurrent use.
package stage

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"time"

	"github.com/alicebob/miniredis/v2"
)

// Stage has the workers and their Redis, and prints a time line. Close ends them.
type Stage struct {
	RedisURL string // which workers find in REDIS_URL

	ctx      context.Context // kills the workers
	variable string
	start    time.Time
	embedded *miniredis.Miniredis
	workers  []*exec.Cmd
}

// New returns a Stage on the Redis of a URL, or on an embedded one if that is empty. The environment
// variable tells a program that it is a worker, and its name. When ctx ends the workers are killed.
func New(ctx context.Context, variable, redisURL string) (*Stage, error) {
	if sigstop == nil {
		return nil, errors.New("this system has no SIGSTOP")
	}
	embedded := miniredis.NewMiniRedis()
	if redisURL == "" {
		if err := embedded.Start(); err != nil {
			return nil, err
		}
		embedded.ClockTTL(true) // leases end by themselves, as on a real server
		redisURL = "redis://" + embedded.Addr()
	}
	return &Stage{RedisURL: redisURL, ctx: ctx, variable: variable, start: time.Now(), embedded: embedded}, nil
}

// Close kills the workers that are still there, also paused ones, and ends an embedded Redis.
func (s *Stage) Close() {
	for _, cmd := range s.workers {
		_ = cmd.Process.Kill() // errors say that it has ended
		_ = cmd.Wait()
	}
	s.embedded.Close()
}

// Say prints a step with the time since the start.
func (s *Stage) Say(format string, args ...any) {
	fmt.Fprintf(os.Stdout, "%6.2fs  %s\n", time.Since(s.start).Seconds(), fmt.Sprintf(format, args...))
}

// Worker is a child process.
type Worker struct {
	stage *Stage
	name  string
	cmd   *exec.Cmd
	in    io.Closer
	lines *bufio.Scanner
}

// Start starts a worker with its name in the variable, and more of the environment. What it
// writes to its standard error goes to that of this process.
func (s *Stage) Start(name string, env ...string) (*Worker, error) {
	self, err := os.Executable()
	if err != nil {
		return nil, err
	}
	cmd := exec.CommandContext(s.ctx, self)
	cmd.Env = append(append(cmd.Environ(), env...), s.variable+"="+name, "REDIS_URL="+s.RedisURL)
	cmd.Stderr = os.Stderr
	in, err := cmd.StdinPipe()
	if err != nil {
		return nil, err
	}
	out, err := cmd.StdoutPipe()
	if err != nil {
		return nil, err
	}
	if err := cmd.Start(); err != nil {
		return nil, err
	}
	s.workers = append(s.workers, cmd)
	return &Worker{s, name, cmd, in, bufio.NewScanner(out)}, nil
}

// Until prints what the worker says, until it says word.
func (w *Worker) Until(word string) error {
	for w.lines.Scan() {
		if w.lines.Text() == word {
			return nil
		}
		w.stage.Say("%-7s %s", w.name+":", w.lines.Text())
	}
	return errors.Join(fmt.Errorf("the %s worker ended before it was %s", w.name, word), w.lines.Err())
}

// Pause stops the worker, wherever it is.
func (w *Worker) Pause() error { return w.cmd.Process.Signal(sigstop) }

// Continue lets a worker that was paused run again.
func (w *Worker) Continue() error { return w.cmd.Process.Signal(sigcont) }

// Finish closes the worker's standard input, for which it waits, and waits until it is "done".
func (w *Worker) Finish() error {
	if err := w.in.Close(); err != nil {
		return err
	}
	if err := w.Until("done"); err != nil {
		return err
	}
	return w.cmd.Wait()
}
