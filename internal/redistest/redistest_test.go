package redistest

import (
	"bufio"
	"errors"
	"flag"
	"fmt"
	"net"
	"os"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast/internal/leaktest"
)

// patience ends a test that hangs.
const patience = time.Minute

func TestMain(m *testing.M) {
	RunChild(map[string]func(){"echo": childEcho, "server": childServer})
	_ = flag.Set("test.parallel", "8") // the flag exists; these tests wait more than they work
	leaktest.Main(m)
}

// childEcho repeats lines, until one says what to exit with.
func childEcho() {
	fmt.Fprintln(os.Stderr, "for the log")
	fmt.Println("ready", os.Getenv("GREETING"))
	for in := bufio.NewScanner(os.Stdin); in.Scan(); {
		if code, err := strconv.Atoi(in.Text()); err == nil {
			fmt.Println("last words")
			os.Exit(code)
		}
		fmt.Println("echo", in.Text())
	}
}

// childServer starts a server, says where, and waits for its own end.
func childServer() {
	s := Start(&fakeTB{})
	fmt.Println(s.Addr())
	_ = bufio.NewScanner(os.Stdin).Scan() // the test writes nothing
}

// fakeTB is a test that may fail, or one in a process without tests.
type fakeTB struct {
	testing.TB
	cleanups []func()
	fatal    string
	skipped  string
	log      string
}

// fake runs a test to its end and returns what became of it.
func fake(test func(t testing.TB)) *fakeTB {
	f := &fakeTB{}
	done := make(chan struct{})
	go func() { // ended by the test's end or failure
		defer close(done)
		test(f)
	}()
	<-done
	for i := len(f.cleanups) - 1; i >= 0; i-- {
		f.cleanups[i]()
	}
	return f
}

func (*fakeTB) Helper()             {}
func (f *fakeTB) Cleanup(fn func()) { f.cleanups = append(f.cleanups, fn) }
func (f *fakeTB) Failed() bool      { return f.fatal != "" }

func (f *fakeTB) Fatal(args ...any) {
	f.fatal = fmt.Sprint(args...)
	runtime.Goexit()
}

func (f *fakeTB) Logf(format string, args ...any) {
	f.log += fmt.Sprintf(format, args...)
}

func (f *fakeTB) Fatalf(format string, args ...any) {
	f.Fatal(fmt.Sprintf(format, args...))
}

func (f *fakeTB) Skip(args ...any) {
	f.skipped = fmt.Sprint(args...)
	runtime.Goexit()
}

// impatient is a client's options for servers that do not answer.
func impatient(o *redis.Options) {
	o.MaxRetries, o.ReadTimeout, o.DialTimeout = -1, 200*time.Millisecond, 200*time.Millisecond
}

// value returns what a command does, and fails t on an error.
func value[T any](t *testing.T, cmd interface{ Result() (T, error) }) T {
	t.Helper()
	v, err := cmd.Result()
	require.NoError(t, err)
	return v
}

func TestNeed(t *testing.T) {
	t.Setenv(programVariable, "")
	t.Setenv("PATH", "")
	t.Setenv("HOLDFAST_REQUIRE_REDIS", "")
	f := fake(Need)
	require.EqualValues(t, "", f.fatal)
	require.Contains(t, f.skipped, "redis-server")
	t.Setenv("HOLDFAST_REQUIRE_REDIS", "1")
	f = fake(Need)
	require.Contains(t, f.fatal, "redis-server")
	require.EqualValues(t, "", f.skipped)
}

func TestStartN(t *testing.T) {
	t.Parallel()
	servers := StartN(t, 3, WithConfig("maxmemory", "4mb", "client-output-buffer-limit", "normal 0 0 0"))
	for i, s := range servers {
		c := s.Client()
		value(t, c.Set(t.Context(), "k", i, 0))
		require.EqualValues(t, "4194304", c.ConfigGet(t.Context(), "maxmemory").Val()["maxmemory"])
		value[any](t, c.Do(t.Context(), "DEBUG", "SLEEP", "0"))
	}
	for i, s := range servers {
		require.EqualValues(t, strconv.Itoa(i), value(t, s.Client().Get(t.Context(), "k")))
		require.True(t, strings.HasSuffix(s.Addr(), ":"+strconv.Itoa(s.Port())))
	}
}

func TestPassword(t *testing.T) {
	t.Parallel()
	s := Start(t, WithConfig("requirepass", "sesame"))
	require.EqualValues(t, "PONG", s.Admin().Ping(t.Context()).Val())
	if err := s.Client().Ping(t.Context()).Err(); err == nil {
		t.Fatal("no password is asked for")
	}
}

func TestDoesNotStart(t *testing.T) {
	t.Parallel()
	Need(t)
	f := fake(func(t testing.TB) { Start(t, WithConfig("maxmemory", "no number")) })
	require.Contains(t, f.fatal, "does not start")
	require.Contains(t, f.log, "no number")
}

func TestStopAndCont(t *testing.T) {
	t.Parallel()
	s := Start(t)
	c := s.Client(impatient)
	for range 3 {
		s.Stop()
		if err := c.Ping(t.Context()).Err(); !os.IsTimeout(err) {
			t.Fatalf("want a timeout: %v", err)
		}
		require.True(t, s.Alive())
		s.Cont()
		require.EqualValues(t, "PONG", s.Admin().Ping(t.Context()).Val())
	}
	s.Stop()
	s.Kill()
	require.False(t, s.Alive())
	require.EqualValues(t, 0, s.PID())
}

func TestRestart(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		name string
		opts []Option
		keys int64
	}{{"memory", nil, 0}, {"persistent", []Option{Persistent()}, 1}} {
		t.Run(c.name, func(t *testing.T) {
			s := Start(t, c.opts...)
			addr, pid := s.Addr(), s.PID()
			value(t, s.Admin().Set(t.Context(), "k", "v", 0))
			s.Kill()
			s.Kill()
			s.Restart()
			require.EqualValues(t, c.keys, value(t, s.Client().Exists(t.Context(), "k")))
			s.Restart() // of a running one
			require.EqualValues(t, c.keys, value(t, s.Client().Exists(t.Context(), "k")))
			require.EqualValues(t, addr, s.Addr())
			require.True(t, s.PID() != pid)
		})
	}
}

// The thread on which a test runs may end while its servers run.
func TestOutlivesThread(t *testing.T) {
	t.Parallel()
	var servers [3]*Server // the process's first thread does not end
	var locked, done sync.WaitGroup
	locked.Add(len(servers))
	for i := range servers {
		done.Add(1)
		go func() { // ended by itself, and its thread with it
			defer done.Done()
			runtime.LockOSThread()
			locked.Done()
			locked.Wait()
			servers[i] = Start(t)
		}()
	}
	done.Wait()
	require.False(t, poll(200*time.Millisecond, func() bool {
		return slices.ContainsFunc(servers[:], func(s *Server) bool { return !s.Alive() })
	}))
}

func TestEndsByItself(t *testing.T) {
	t.Parallel()
	s := Start(t)
	s.Admin().ShutdownNoSave(t.Context())
	Eventually(t, patience, "the server ended", func() bool { return !s.Alive() })
	s.Restart()
	require.True(t, s.Alive())
}

func TestCommandStats(t *testing.T) {
	t.Parallel()
	s := Start(t)
	c := s.Client()
	value(t, c.Set(t.Context(), "k", "v", 0))
	s.ResetStats()
	for range 3 {
		value(t, c.Get(t.Context(), "k"))
	}
	stats := s.CommandStats()
	require.EqualValues(t, 3, stats["get"])
	require.EqualValues(t, 0, stats["set"])
}

func TestReplica(t *testing.T) {
	t.Parallel()
	primary := Start(t)
	replica := Start(t, ReplicaOf(primary))
	value(t, primary.Admin().Set(t.Context(), "k", "v", 0))
	Eventually(t, patience, "the key is there", func() bool {
		return replica.Admin().Get(t.Context(), "k").Val() == "v"
	})
}

func TestEventuallyFails(t *testing.T) {
	t.Parallel()
	f := fake(func(t testing.TB) { Eventually(t, 20*time.Millisecond, "pigs fly", func() bool { return false }) })
	require.Contains(t, f.fatal, "pigs fly")
}

func TestFailover(t *testing.T) {
	t.Parallel()
	s := StartSentinel(t)
	c := s.Client()
	value(t, c.Set(t.Context(), "k", "before", 0))
	s.Primary.Stop()
	s.WaitFailover(patience)
	Eventually(t, patience, "the client follows", func() bool {
		return c.Set(t.Context(), "k", "after", 0).Err() == nil
	})
	require.EqualValues(t, "after", s.Replica.Admin().Get(t.Context(), "k").Val())
	s.Primary.Cont()
	Eventually(t, patience, "the old primary follows", func() bool {
		return s.Primary.Admin().Get(t.Context(), "k").Val() == "after"
	})
}

func TestClusterMove(t *testing.T) {
	t.Parallel()
	c := StartCluster(t, 3)
	client := c.Client()
	for _, key := range []string{"a", "b", "c", "d", "{a}2"} {
		value(t, client.Set(t.Context(), key, "v", 0))
	}
	slot := int(value(t, client.ClusterKeySlot(t.Context(), "a")))
	require.True(t, slot > 0)
	from := c.SlotOwner(slot)
	to := (from + 1) % 3

	c.BeginMove(slot, to)
	readable := func(key string) {
		t.Helper()
		require.EqualValues(t, "v", value(t, client.Get(t.Context(), key)))
	}
	readable("a") // at the old owner
	value(t, client.Set(t.Context(), "{a}3", "v", 0))
	require.EqualValues(t, 1, keysIn(t, c.Nodes[to], slot)) // by ASK
	require.EqualValues(t, from, c.SlotOwner(slot))
	c.MoveKeys(slot, to)
	require.EqualValues(t, 0, keysIn(t, c.Nodes[from], slot))
	readable("a") // by ASK
	c.FinishMove(slot, to)
	require.EqualValues(t, to, c.SlotOwner(slot))
	for _, key := range []string{"a", "b", "c", "d", "{a}2", "{a}3"} {
		readable(key)
	}
	c.MoveSlot(slot, from)
	require.EqualValues(t, from, c.SlotOwner(slot))
	readable("a")
}

func keysIn(t *testing.T, s *Server, slot int) int64 {
	t.Helper()
	return value(t, s.Admin().ClusterCountKeysInSlot(t.Context(), slot))
}

func TestClusterOfOne(t *testing.T) {
	t.Parallel()
	c := StartCluster(t, 1)
	require.NoError(t, c.Client().Set(t.Context(), "k", "v", 0).Err())
	require.EqualValues(t, 0, c.SlotOwner(slotCount-1))
	c.Nodes[0].Restart()
	Eventually(t, patience, "the node serves again", func() bool { return c.serves(0) })
}

func TestChild(t *testing.T) {
	t.Parallel()
	p := Child(t, "echo", "GREETING=hello")
	require.EqualValues(t, "ready hello", p.ReadLine(patience))
	require.True(t, p.PID() != os.Getpid())
	p.Stop()
	fmt.Fprintln(p.Stdin, "one")
	select {
	case line := <-p.lines:
		t.Fatalf("a suspended child says %q", line)
	case <-time.After(50 * time.Millisecond):
	}
	p.Cont()
	require.EqualValues(t, "echo one", p.ReadLine(patience))
	fmt.Fprintln(p.Stdin, "7")
	require.EqualValues(t, 7, p.Wait())
	require.EqualValues(t, "last words", p.ReadLine(patience)) // also after the end

	p = Child(t, "echo")
	p.Kill()
	p.Kill()
	require.EqualValues(t, -1, p.Wait())
	require.EqualValues(t, 2, Child(t, "nobody").Wait())
}

func TestServerDiesWithKilledChild(t *testing.T) {
	t.Parallel()
	Need(t)
	p := Child(t, "server")
	addr := p.ReadLine(patience)
	c := redis.NewClient(&redis.Options{Addr: addr})
	t.Cleanup(func() { _ = c.Close() })
	require.EqualValues(t, "PONG", c.Ping(t.Context()).Val())
	dir := c.ConfigGet(t.Context(), "dir").Val()["dir"]
	t.Cleanup(func() { _ = os.RemoveAll(dir) }) // which the killed child cannot
	p.Kill()
	Eventually(t, patience, "the server is gone", func() bool {
		conn, err := net.DialTimeout("tcp", addr, time.Second)
		if err == nil {
			_ = conn.Close()
		}
		return errors.Is(err, syscall.ECONNREFUSED)
	})
}
