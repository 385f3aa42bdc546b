//go:build unix

package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"syscall"
	"time"

	"github.com/alicebob/miniredis/v2"
)

// stage runs the demonstration; a service needs none of it. It starts this program again as worker
// processes, gives them a Redis, and prints their output on a time line.
type stage struct {
	redisURL string
	start    time.Time
	embedded *miniredis.Miniredis
	workers  []*exec.Cmd
}

// newStage returns a stage on the Redis of REDIS_URL, or on an embedded one.
func newStage() (*stage, error) {
	s := &stage{redisURL: os.Getenv("REDIS_URL"), start: time.Now(), embedded: miniredis.NewMiniRedis()}
	if s.redisURL != "" {
		return s, nil
	}
	if err := s.embedded.Start(); err != nil {
		return nil, err
	}
	s.embedded.ClockTTL(true) // keys expire by themselves, as on a real server
	s.redisURL = "redis://" + s.embedded.Addr()
	return s, nil
}

// close kills the remaining workers, paused ones too, and stops an embedded Redis.
func (s *stage) close() {
	for _, cmd := range s.workers {
		_ = cmd.Process.Kill() // fails if the worker has exited
		_ = cmd.Wait()
	}
	s.embedded.Close()
}

// say prints a step with the time since the start.
func (s *stage) say(format string, args ...any) {
	fmt.Printf("%6.2fs  %s\n", time.Since(s.start).Seconds(), fmt.Sprintf(format, args...))
}

// worker is a child process.
type worker struct {
	stage *stage
	name  string
	cmd   *exec.Cmd
	stdin io.Closer
	lines *bufio.Scanner
}

// startWorker starts a worker. Canceling ctx kills it.
func (s *stage) startWorker(ctx context.Context, name string) (*worker, error) {
	self, err := os.Executable()
	if err != nil {
		return nil, err
	}
	cmd := exec.CommandContext(ctx, self)
	cmd.Env = append(cmd.Environ(), workerVariable+"="+name, "REDIS_URL="+s.redisURL)
	cmd.Stderr = os.Stderr
	stdin, err := cmd.StdinPipe()
	if err != nil {
		return nil, err
	}
	stdout, err := cmd.StdoutPipe()
	if err != nil {
		return nil, err
	}
	if err := cmd.Start(); err != nil {
		return nil, err
	}
	s.workers = append(s.workers, cmd)
	return &worker{s, name, cmd, stdin, bufio.NewScanner(stdout)}, nil
}

// until prints the worker's output up to the line that equals word.
func (w *worker) until(word string) error {
	for w.lines.Scan() {
		if w.lines.Text() == word {
			return nil
		}
		w.stage.say("%-7s %s", w.name+":", w.lines.Text())
	}
	return errors.Join(fmt.Errorf("the %s worker ended before it was %s", w.name, word), w.lines.Err())
}

func (w *worker) pause() error  { return w.cmd.Process.Signal(syscall.SIGSTOP) }
func (w *worker) resume() error { return w.cmd.Process.Signal(syscall.SIGCONT) }

// finish closes the worker's standard input, which tells it to proceed, and waits for it to exit.
func (w *worker) finish() error {
	if err := w.stdin.Close(); err != nil {
		return err
	}
	if err := w.until("done"); err != nil {
		return err
	}
	return w.cmd.Wait()
}
