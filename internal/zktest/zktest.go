// Package zktest starts real ZooKeeper servers for tests, from the packages of the system.
package zktest

import (
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/holdfast-go/holdfast/internal/faultproxy"
	"github.com/holdfast-go/holdfast/internal/redistest"
)

// The settings of the servers.
const (
	Tick       = 200 * time.Millisecond // tickTime of the servers
	StartLimit = 3 * time.Minute        // within which a server must answer, on any machine
	Silence    = 10 * Tick              // for which a member may be silent, before the others go on without it
	serverMain = "org.apache.zookeeper.server.quorum.QuorumPeerMain"
)

// places are where packages put ZooKeeper's classes: those of Debian, and of Homebrew.
var places = []string{
	"/usr/share/java/zookeeper.jar",
	"/opt/homebrew/opt/zookeeper/libexec/lib/*",
	"/usr/local/opt/zookeeper/libexec/lib/*",
}

// Missing says what would have to be installed before servers can start, nil if there is nothing.
func Missing() error {
	_, err := classes()
	return err
}

// classes returns the class path of ZooKeeper, if there is Java for it.
func classes() (string, error) {
	if _, err := exec.LookPath("java"); err != nil {
		return "", errors.New("java is not on the PATH")
	}
	for _, p := range places {
		if found, _ := filepath.Glob(p); len(found) > 0 { // the patterns are valid
			return p, nil
		}
	}
	return "", errors.New("ZooKeeper is not installed")
}

// Need returns the class path of ZooKeeper. It skips t when there is no ZooKeeper or no Java, or fails it when there must be.
func Need(t testing.TB) string {
	t.Helper()
	path, err := classes()
	if err == nil {
		return path
	}
	text := fmt.Sprintf("tests on real servers do not run: %v", err)
	if os.Getenv("HOLDFAST_REQUIRE_REDIS") == "1" {
		t.Fatal(text)
	}
	t.Skip(text)
	return ""
}

// Member is one ZooKeeper server. It is safe for concurrent use.
type Member struct {
	dir   string
	port  int
	class string

	mu      sync.Mutex
	process *os.Process // nil: not running
	end     func()      // ends it
}

// Start starts n servers that form an ensemble, and ends them with t. settings are lines for the configuration.
func Start(t testing.TB, n int, settings ...string) []*Member {
	t.Helper()
	members, _ := start(t, n, 0, settings...)
	return members
}

// StartBehindProxies is Start where the first member, which will not lead, follows the others
// through proxies. Followers may be silent for patience ticks, at least 1.
func StartBehindProxies(t testing.TB, n, patience int) ([]*Member, []*faultproxy.Stream) {
	t.Helper()
	return start(t, n, max(patience, 1))
}

// start is StartBehindProxies, without proxies if patience is 0.
func start(t testing.TB, n, patience int, settings ...string) (members []*Member, proxies []*faultproxy.Stream) {
	t.Helper()
	class := Need(t)
	members = make([]*Member, n)
	peers := make([]string, n) // what each is told of all
	for i := range members {
		dir, err := os.MkdirTemp("", "zktest")
		must(t, err)
		members[i] = &Member{dir: dir, port: redistest.FreePort(t), class: class}
		addr, vote := "127.0.0.1:"+strconv.Itoa(redistest.FreePort(t)), redistest.FreePort(t)
		for j := range n {
			as := addr
			if patience > 0 && j == 0 && i > 0 {
				proxies = append(proxies, faultproxy.NewStream(t, addr))
				as = proxies[i-1].Addr()
			}
			peers[j] += fmt.Sprintf("server.%d=%s:%d\n", i+1, as, vote)
		}
	}
	t.Cleanup(func() {
		for _, m := range members {
			if t.Failed() {
				log, _ := os.ReadFile(m.dir + "/log")
				t.Logf("output of the server on port %d:\n%s", m.port, log[max(0, len(log)-4000):])
			}
			m.Kill()
			_ = os.RemoveAll(m.dir)
		}
	})
	for i, m := range members {
		config := fmt.Sprintf("initLimit=50\nsyncLimit=%d\n%s%s\n", max(patience, int(Silence/Tick)), peers[i], strings.Join(settings, "\n"))
		must(t, m.configure(config))
		must(t, os.WriteFile(m.dir+"/myid", []byte(strconv.Itoa(i+1)), 0o600))
		must(t, m.Start())
	}
	for _, m := range members {
		redistest.Eventually(t, StartLimit, "the server answers", func() bool { return m.Mode() != "" })
	}
	return members, proxies
}

// must ends the test if something does not work that has to.
func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatalf("zktest: %v", err)
	}
}

// StartCommon starts one server for all tests of a process, until stop is called. It does not wait until that
// answers.
func StartCommon() (m *Member, stop func(), err error) {
	class, err := classes()
	if err != nil {
		return nil, nil, err
	}
	dir, err := os.MkdirTemp("", "zktest")
	if err != nil {
		return nil, nil, err
	}
	m = &Member{dir: dir, port: freePort(), class: class}
	stop = func() {
		m.Kill()
		_ = os.RemoveAll(dir)
	}
	if err = m.configure(""); err == nil {
		err = m.Start()
	}
	if err != nil {
		stop()
		return nil, nil, err
	}
	return m, stop, nil
}

// freePort is redistest.FreePort where there is no test.
func freePort() int {
	for {
		port := 10000 + rand.IntN(10000)
		if l, err := net.Listen("tcp", "127.0.0.1:"+strconv.Itoa(port)); err == nil {
			_ = l.Close()
			return port
		}
	}
}

// configure writes the configuration. Sessions may be long, so that they outlast an election on a
// busy machine.
func (m *Member) configure(more string) error {
	config := fmt.Sprintf("tickTime=%d\ndataDir=%s\nclientPort=%d\nclientPortAddress=127.0.0.1\nadmin.enableServer=false\n"+
		"maxClientCnxns=0\nmaxSessionTimeout=60000\n%s", Tick.Milliseconds(), m.dir, m.port, more)
	return os.WriteFile(m.dir+"/zoo.cfg", []byte(config), 0o600)
}

// Addr is where clients connect to.
func (m *Member) Addr() string { return "127.0.0.1:" + strconv.Itoa(m.port) }

// Forget removes what the server has on its disk. It must have been killed.
func (m *Member) Forget() error { return os.RemoveAll(m.dir + "/version-2") }

// Addrs returns those of all members.
func Addrs(members []*Member) (all []string) {
	for _, m := range members {
		all = append(all, m.Addr())
	}
	return all
}

// Start starts the process, after Kill with the data that it had. Disks are not waited for, which makes tests
// shorter: no machine loses its memory in them.
func (m *Member) Start() error {
	log, err := os.OpenFile(m.dir+"/log", os.O_APPEND|os.O_CREATE|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	cmd := exec.Command("java", "-Xshare:auto", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-Xmx128m",
		"-Dzookeeper.forceSync=no", "-Dznode.container.checkIntervalMs=1000", "-cp", m.class, serverMain, m.dir+"/zoo.cfg")
	cmd.Stdout, cmd.Stderr = log, log
	end, err := redistest.StartProcess(cmd)
	_ = log.Close() // the process has its own
	if err != nil {
		return err
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.process, m.end = cmd.Process, end
	return nil
}

// Kill ends the process at once, if there is one.
func (m *Member) Kill() {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.process != nil {
		m.end()
		m.process = nil
	}
}

// Stop suspends the process, which must be running, and returns when it does nothing more.
func (m *Member) Stop() error { return m.signal(redistest.Suspend) }

// Cont lets a suspended process go on.
func (m *Member) Cont() error { return m.signal(redistest.Resume) }

func (m *Member) signal(send func(*os.Process) error) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	return send(m.process)
}

// Mode is "leader", "follower" or "standalone"; "" if the server does not serve.
func (m *Member) Mode() string {
	conn, err := net.DialTimeout("tcp", m.Addr(), time.Second)
	if err != nil {
		return ""
	}
	defer func() { _ = conn.Close() }()
	_ = conn.SetDeadline(time.Now().Add(time.Second))
	_, _ = io.WriteString(conn, "srvr")
	answer, _ := io.ReadAll(conn)
	_, mode, _ := strings.Cut(string(answer), "Mode: ")
	mode, _, _ = strings.Cut(mode, "\n")
	return mode
}

// Leader returns the member that leads, and the others.
func Leader(t testing.TB, members []*Member) (first *Member, others []*Member) {
	t.Helper()
	redistest.Eventually(t, StartLimit, "there is a leader", func() bool {
		first, others = nil, nil
		for _, m := range members {
			if m.Mode() == "leader" {
				first = m
			} else {
				others = append(others, m)
			}
		}
		return first != nil
	})
	return first, others
}
