package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/rogpeppe/go-internal/testscript"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/internal/redistest"
)

const patience = time.Minute // for what must come at some time, on any machine

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// stage is what the commands of a script share.
type stage struct {
	testing.TB
	servers map[string]*redistest.Server
	lockers map[string][]*holdfast.Locker // by server
}

// TestScripts runs testdata/*.txtar. The commands beside those of testscript are in commands.
func TestScripts(t *testing.T) {
	t.Parallel()
	redistest.Need(t)
	// Who starts the tests by nohup has them ignore the signal, and so all their children, but for this.
	hangup := make(chan os.Signal, 1)
	signal.Notify(hangup, syscall.SIGHUP)
	t.Cleanup(func() { signal.Stop(hangup) })
	testscript.Run(t, testscript.Params{
		Dir:                 "testdata",
		RequireExplicitExec: true,
		RequireUniqueNames:  true,
		Setup: func(env *testscript.Env) error {
			tb, ok := env.T().(testing.TB)
			if !ok {
				return errors.New("no testing.TB")
			}
			env.Values["stage"] = &stage{tb, map[string]*redistest.Server{}, map[string][]*holdfast.Locker{}}
			return nil
		},
		Cmds: map[string]func(*testscript.TestScript, bool, []string){
			"redis":    cmdRedis,
			"cluster":  cmdCluster,
			"sentinel": cmdSentinel,
			"server":   cmdServer,
			"drop":     cmdDrop,
			"set":      cmdSet,
			"hold":     cmdHold,
			"queue":    cmdQueue,
			"ring":     cmdRing,
			"await":    cmdAwait,
			"gone":     cmdGone,
			"code":     cmdCode,
			"listen":   cmdListen,

			"majorityring": cmdMajorityRing,
			"unsubscribed": cmdUnsubscribed,
		},
	})
}

func stageOf(ts *testscript.TestScript) *stage {
	s, _ := ts.Value("stage").(*stage)
	return s
}

func (s *stage) server(ts *testscript.TestScript, name string) *redistest.Server {
	found := s.servers[name]
	if found == nil {
		ts.Fatalf("there is no server %q", name)
	}
	return found
}

// redis NAME [durable] [DIRECTIVE VALUE]...: starts a server. $NAME is its URL.
func cmdRedis(ts *testscript.TestScript, _ bool, args []string) {
	s, name, opts := stageOf(ts), args[0], []redistest.Option(nil)
	args = args[1:]
	if len(args) > 0 && args[0] == "durable" {
		opts, args = append(opts, redistest.Persistent()), args[1:]
	}
	started := redistest.Start(s, append(opts, redistest.WithConfig(args...))...)
	s.servers[name] = started
	ts.Setenv(name, "redis://"+started.Addr()+"/0")
	ts.Setenv(name+"_ADDR", started.Addr())
}

// cluster NAME: starts a cluster.
func cmdCluster(ts *testscript.TestScript, _ bool, args []string) {
	var addrs []string
	for _, node := range redistest.StartCluster(stageOf(ts), 3).Nodes {
		addrs = append(addrs, node.Addr())
	}
	ts.Setenv(args[0], "redis+cluster://"+strings.Join(addrs, ","))
}

// sentinel NAME: starts a Sentinel set. The primary is a server NAME of other commands.
func cmdSentinel(ts *testscript.TestScript, _ bool, args []string) {
	set := redistest.StartSentinel(stageOf(ts))
	stageOf(ts).servers[args[0]] = set.Primary
	ts.Setenv(args[0], "redis+sentinel://"+strings.Join(set.SentinelAddrs(), ",")+"/"+set.MasterName)
}

// server NAME stop|cont|kill: to the process of a server.
func cmdServer(ts *testscript.TestScript, _ bool, args []string) {
	server := stageOf(ts).server(ts, args[0])
	switch args[1] {
	case "stop":
		server.Stop()
	case "cont":
		server.Cont()
	case "kill":
		for _, l := range stageOf(ts).lockers[args[0]] { // later Close would wait for an answer
			_ = l.Close() // which tells of locks that the script has broken
		}
		server.Kill()
	default:
		ts.Fatalf("server: %q", args[1])
	}
}

// set NAME KEY VALUE: writes a key.
func cmdSet(ts *testscript.TestScript, _ bool, args []string) {
	ts.Check(stageOf(ts).server(ts, args[0]).Admin().Set(context.Background(), args[1], args[2], 0).Err())
}

// drop NAME KEY: deletes a key.
func cmdDrop(ts *testscript.TestScript, _ bool, args []string) {
	n, err := stageOf(ts).server(ts, args[0]).Admin().Del(context.Background(), args[1]).Result()
	ts.Check(err)
	if n != 1 {
		ts.Fatalf("drop: there is no key %q", args[1])
	}
}

// locker is a Locker of a script, called holder.
func (s *stage) locker(ts *testscript.TestScript, name, holder string) *holdfast.Locker {
	l, err := holdfast.New(s.server(ts, name).Admin(), holdfast.WithHolder(holder), holdfast.WithFencing())
	ts.Check(err)
	s.Cleanup(func() { _ = l.Close() })
	s.lockers[name] = append(s.lockers[name], l)
	return l
}

// hold NAME KEY: holds a lock until the end of the script, as "keeper". $OWNER is its value.
func cmdHold(ts *testscript.TestScript, _ bool, args []string) {
	lock, err := stageOf(ts).locker(ts, args[0], "keeper").Acquire(context.Background(), args[1], holdfast.WithWait(patience))
	ts.Check(err)
	ts.Setenv("OWNER", lock.Owner())
}

// queue NAME KEY N: waits for a lock N times, as "waiter".
func cmdQueue(ts *testscript.TestScript, _ bool, args []string) {
	s := stageOf(ts)
	n, err := strconv.Atoi(args[2])
	ts.Check(err)
	l := s.locker(ts, args[0], "waiter")
	for range n {
		go func() { _, _ = l.Acquire(context.Background(), args[1]) }() // ends with the Locker
	}
	redistest.Eventually(s, patience, "they wait", func() bool {
		info, err := l.Inspect(context.Background(), args[1])
		return err == nil && len(info.Waiters) == n
	})
}

// ring NAME KEY...: flows that hold a lock each and wait for the next, for ever.
func cmdRing(ts *testscript.TestScript, _ bool, args []string) {
	s, keys := stageOf(ts), args[1:]
	held := make([]*holdfast.Lock, len(keys))
	for i, key := range keys {
		var err error
		held[i], err = s.locker(ts, args[0], "holder-of-"+key).Acquire(context.Background(), key, holdfast.WithWait(patience))
		ts.Check(err)
	}
	l := s.locker(ts, args[0], "waiter")
	for i, k := range held {
		go func() { // ends with the Locker
			_, _ = l.Acquire(k.Context(), keys[(i+1)%len(keys)], holdfast.WithDeadlockAfter(holdfast.Unlimited))
		}()
	}
	redistest.Eventually(s, patience, "they wait", func() bool {
		cycles, err := l.Deadlocks(context.Background())
		return err == nil && len(cycles) == 1
	})
}

// await FILE [TEXT]: waits until a file has that in it.
func cmdAwait(ts *testscript.TestScript, _ bool, args []string) {
	text := "\n"
	if len(args) > 1 {
		text = args[1]
	}
	redistest.Eventually(stageOf(ts), patience, args[0], func() bool {
		found, err := os.ReadFile(ts.MkAbs(args[0]))
		return err == nil && strings.Contains(string(found), text)
	})
}

// gone FILE: waits until the processes whose ids are in a file have ended.
func cmdGone(ts *testscript.TestScript, _ bool, args []string) {
	pids := strings.Fields(ts.ReadFile(args[0]))
	if len(pids) == 0 {
		ts.Fatalf("gone: no processes")
	}
	redistest.Eventually(stageOf(ts), patience, fmt.Sprint(pids, " have ended"), func() bool {
		return !slices.ContainsFunc(pids, lives)
	})
}

// lives reports whether a process runs. A zombie does not.
func lives(pid string) bool {
	stat, err := exec.Command("ps", "-o", "stat=", "-p", pid).Output()
	return err == nil && !strings.HasPrefix(strings.TrimSpace(string(stat)), "Z")
}

// code N[/M] PROGRAM ARGS...: runs a program, which must end with exit code N. After M, which says that a busy
// machine has not answered in time, it runs again.
func cmdCode(ts *testscript.TestScript, _ bool, args []string) {
	want, again, _ := strings.Cut(args[0], "/")
	code := again
	for start := time.Now(); code == again && time.Since(start) < patience; {
		err := ts.Exec(args[1], args[2:]...)
		if exit, ok := errors.AsType[*exec.ExitError](err); ok {
			code = strconv.Itoa(exit.ExitCode())
		} else {
			ts.Check(err)
			code = "0"
		}
	}
	if code != want {
		ts.Fatalf("exit code %s", code)
	}
}
