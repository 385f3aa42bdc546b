package child

import (
	"context"
	"os"
	"os/exec"
	"syscall"
	"testing"
	"testing/synctest"
	"time"
)

// stallingContext delays the callers of Done until a given time, as a busy machine would.
type stallingContext struct {
	context.Context
	until time.Time
}

func (c stallingContext) Done() <-chan struct{} {
	time.Sleep(time.Until(c.until))
	return c.Context.Done()
}

// startWorker returns a group with one process, which ignores SIGINT, SIGQUIT and SIGTERM.
// The process is killed when ctx is canceled.
func startWorker(ctx context.Context, t *testing.T) *group {
	t.Helper()
	cmd := exec.CommandContext(ctx, shell, "-c", `trap "" INT QUIT TERM; echo; exec sleep 600`)
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	ready, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = cmd.Wait() }) // The supervisor may have collected it.
	if _, err := ready.Read(make([]byte, 1)); err != nil {
		t.Fatal(err)
	}
	return &group{cmd: cmd, id: cmd.Process.Pid, terminated: make(map[int]bool)}
}

func TestOnlyASignalAfterTheAnnouncementKillsWorkers(t *testing.T) {
	// The kernel kills in real time, so this deadline is outside the bubble.
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()

	// After the stall, select chooses at random between the announcement and each queued signal.
	const rounds = 8
	for range rounds {
		workers := startWorker(ctx, t)
		synctest.Test(t, func(t *testing.T) {
			signals := make(chan os.Signal, 2)
			signals <- syscall.SIGINT
			signals <- syscall.SIGQUIT
			held := stallingContext{t.Context(), time.Now().Add(announceAfter)}

			// Without a grace, the worker gets SIGTERM at once, so a single Ctrl-C kills it.
			s := &Supervisor{Held: held, Signals: signals, Warnf: t.Logf, group: workers}
			returned := make(chan struct{})
			go func() { // It ends with the worker.
				s.awaitWorkers(Status{Signal: syscall.SIGINT})
				close(returned)
			}()

			select {
			case <-returned:
				t.Fatal("a signal from before the announcement has killed the worker")
			case <-time.After(announceAfter + maxPollInterval):
			}

			signals <- syscall.SIGINT
			<-returned
			if ctx.Err() != nil || workers.alive() {
				t.Error("a signal after the announcement has not killed the worker")
			}
		})
	}
}
