//go:build unix

package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"net/http"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/internal/leaktest"
	"github.com/holdfast-go/holdfast/internal/redistest"
)

const patience = 2 * time.Minute

func TestMain(m *testing.M) {
	redistest.RunChild(map[string]func(){"main": main, "witnessed": witnessed})
	leaktest.Main(m)
}

// witnessed is main with work that reports to a witness.
func witnessed() {
	w := witness(os.Getenv("WITNESS"))
	period, err := time.ParseDuration(os.Getenv("PERIOD"))
	if err != nil {
		log.Fatal(err)
	}
	log.SetOutput(io.MultiWriter(os.Stderr, w.openForAppend("log")))
	s := &service{
		schedule: holdfast.Every(period),
		ship: func(ctx context.Context, order string) error {
			return w.alone("order-"+order, "", func() error { return w.pass(ctx, "order-"+order) })
		},
		writeReport: func(ctx context.Context) error {
			tick := fmt.Sprint(holdfast.TickFrom(ctx).Unix())
			return w.alone("report", tick, func() error { return w.pass(ctx, "report") })
		},
		relayBatch: func(ctx context.Context) error {
			return w.alone("outbox", "", func() error { return w.pass(ctx, "outbox") })
		},
	}
	if err := s.run(); err != nil {
		log.Fatal(err)
	}
}

// witness is a directory in which all replicas record their work, independently of Redis.
type witness string

func (w witness) path(name string) string { return filepath.Join(string(w), name) }

// event is a line of the witness's journal. kind is "begin", "done", "failed", "panic" or "overlap".
type event struct {
	kind, work, tick string
	pid              int
}

// openForAppend opens a file that all replicas write.
func (w witness) openForAppend(name string) *os.File {
	file, err := os.OpenFile(w.path(name), os.O_APPEND|os.O_CREATE|os.O_WRONLY, 0o600)
	if err != nil {
		log.Fatal(err)
	}
	return file
}

func (w witness) record(kind, work, tick string) {
	journal := w.openForAppend("journal")
	defer func() { _ = journal.Close() }()
	fmt.Fprintf(journal, "%s,%s,%s,%d\n", kind, work, tick, os.Getpid())
}

// alone runs f, and records an overlap if the same work is running anywhere else. It panics while the work is poisoned.
func (w witness) alone(work, tick string, f func() error) error {
	if err := os.Mkdir(w.path(work+".running"), 0o700); err != nil {
		w.record("overlap", work, tick)
		return err
	}
	defer os.RemoveAll(w.path(work + ".running"))
	if _, err := os.Stat(w.path(work + ".poisoned")); err == nil {
		w.record("panic", work, tick)
		panic("a bad row")
	}
	w.record("begin", work, tick)
	if err := f(); err != nil {
		w.record("failed", work, tick)
		return err
	}
	w.record("done", work, tick)
	return nil
}

// pass takes a moment, and then waits for as long as the test blocks this work.
func (w witness) pass(ctx context.Context, work string) error {
	for ctx.Err() == nil {
		time.Sleep(10 * time.Millisecond)
		_, err := os.Stat(w.path(work + ".blocked"))
		if errors.Is(err, os.ErrNotExist) {
			break
		}
	}
	return ctx.Err()
}

// fleet is the replicas of one service.
type fleet struct {
	*testing.T
	witness
	env    []string
	client *http.Client

	mu       sync.Mutex
	replicas map[int]*replica // those that get requests, by process ID
}

type replica struct {
	*redistest.Process
	url, adminURL string
}

func newFleet(t *testing.T, env ...string) *fleet {
	dir := t.TempDir()
	return &fleet{
		T: t, witness: witness(dir), env: append(env, "WITNESS="+dir), replicas: map[int]*replica{},
		client: &http.Client{Transport: &http.Transport{DisableKeepAlives: true}, Timeout: patience},
	}
}

// start returns a new replica when it is ready.
func (f *fleet) start(function string) *replica {
	listen, admin := fmt.Sprint("127.0.0.1:", redistest.FreePort(f)), fmt.Sprint("127.0.0.1:", redistest.FreePort(f))
	env := append([]string{"LISTEN=" + listen, "ADMIN_LISTEN=" + admin}, f.env...)
	r := &replica{redistest.Child(f.T, function, env...), "http://" + listen, "http://" + admin}
	f.await("a replica is ready", func() bool { return f.status(http.MethodGet, r.url+"/readyz") == http.StatusOK })
	f.mu.Lock()
	defer f.mu.Unlock()
	f.replicas[r.PID()] = r
	return r
}

// terminate sends SIGTERM, and returns when the replica has closed its port. Until then it still gets requests.
func (f *fleet) terminate(r *replica) {
	require.NoError(f, syscall.Kill(r.PID(), syscall.SIGTERM))
	f.await("the port is closed", func() bool { return f.status(http.MethodGet, r.url) == 0 })
	f.mu.Lock()
	defer f.mu.Unlock()
	delete(f.replicas, r.PID())
}

func (f *fleet) await(what string, cond func() bool) {
	f.Helper()
	redistest.Eventually(f.T, patience, what, cond)
}

// request returns the status and the body of the reply, or 0 if there is none.
func (f *fleet) request(method, url string) (int, string) {
	request, err := http.NewRequest(method, url, nil)
	if !assert.NoError(f, err) {
		return 0, ""
	}
	reply, err := f.client.Do(request)
	if err != nil {
		return 0, ""
	}
	defer reply.Body.Close()
	body, err := io.ReadAll(reply.Body)
	assert.NoError(f, err)
	return reply.StatusCode, string(body)
}

func (f *fleet) status(method, url string) int {
	status, _ := f.request(method, url)
	return status
}

// load lets six clients compete for two orders on all replicas. stop counts their replies by status.
func (f *fleet) load() (stop func() map[int]int) {
	ctx, cancel := context.WithCancel(f.Context())
	statuses := map[int]int{}
	var clients sync.WaitGroup
	for i := range 6 {
		clients.Go(func() { // ends with stop
			for ctx.Err() == nil {
				status := f.status(http.MethodPost, fmt.Sprintf("%s/orders/%d/ship", f.anyURL(), i%2))
				f.mu.Lock()
				statuses[status]++
				f.mu.Unlock()
				time.Sleep(5 * time.Millisecond)
			}
		})
	}
	f.Cleanup(clients.Wait)
	return func() map[int]int {
		cancel()
		clients.Wait()
		return statuses
	}
}

func (f *fleet) anyURL() string {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, r := range f.replicas {
		return r.url
	}
	return "" // there is none left: the request fails without being sent
}

// block keeps a work from finishing until unblock is called.
func (f *fleet) block(work string) (unblock func()) {
	require.NoError(f, os.WriteFile(f.path(work+".blocked"), nil, 0o600))
	return func() { require.NoError(f, os.Remove(f.path(work+".blocked"))) }
}

// poison makes a work panic until repair is called.
func (f *fleet) poison(work string) (repair func()) {
	require.NoError(f, os.WriteFile(f.path(work+".poisoned"), nil, 0o600))
	return func() { require.NoError(f, os.Remove(f.path(work+".poisoned"))) }
}

// events returns those of one kind, in order, for the works that begin with a prefix.
func (f *fleet) events(kind, prefix string) (events []event) {
	journal, _ := os.ReadFile(f.path("journal")) // it is missing before the first event
	for line := range strings.Lines(string(journal)) {
		line, complete := strings.CutSuffix(line, "\n")
		if fields := strings.Split(line, ","); complete && fields[0] == kind && strings.HasPrefix(fields[1], prefix) {
			pid, err := strconv.Atoi(fields[3])
			require.NoError(f, err)
			events = append(events, event{kind, fields[1], fields[2], pid})
		}
	}
	return events
}

// next waits for another event of a kind, and returns it.
func (f *fleet) next(kind, prefix string) event {
	f.Helper()
	seen := len(f.events(kind, prefix))
	f.await(kind+" of "+prefix, func() bool { return len(f.events(kind, prefix)) > seen })
	return f.events(kind, prefix)[seen]
}

// running waits until a work that is blocked is running, and returns its beginning.
func (f *fleet) running(work string) (begin event) {
	f.Helper()
	f.await(work+" is running", func() bool {
		begun := f.events("begin", work)
		if len(begun) <= len(f.events("done", work))+len(f.events("failed", work)) {
			return false
		}
		begin = begun[len(begun)-1]
		return true
	})
	return begin
}

// checkWork checks that no work has overlapped or was canceled, and that no reply has claimed too much.
func (f *fleet) checkWork(statuses map[int]int) {
	f.Helper()
	f.Log("replies by status:", statuses)
	require.Empty(f, f.events("overlap", ""))
	require.Empty(f, f.events("failed", ""))
	require.Zero(f, statuses[http.StatusInternalServerError])
	require.NotZero(f, statuses[http.StatusNoContent])
	require.GreaterOrEqual(f, len(f.events("done", "order")), statuses[http.StatusNoContent])
}
