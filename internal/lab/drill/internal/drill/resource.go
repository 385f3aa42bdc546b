//go:build unix

package drill

import (
	"context"
	"database/sql"
	"errors"
	"net"
	"net/rpc"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"

	_ "modernc.org/sqlite" // the driver

	"github.com/holdfast-go/holdfast/fencing"
	"github.com/holdfast-go/holdfast/fencing/sqlfence"
	"github.com/holdfast-go/holdfast/internal/lab/harness"
)

// Resource is what the locks protect: a table in SQLite, with a row for each trial. Workers ask it
// by net/rpc, so that one that is stopped keeps no transaction open.
type Resource struct {
	db     *sql.DB
	fence  *sqlfence.Fence
	socket string

	rivalHeldBack atomic.Bool // its turn does not come when the holder has the lock, but only by giveTurn

	mu     sync.Mutex
	inside map[string]map[string]bool // the locks that each worker has taken, by its role
	turns  map[turn]chan struct{}     // closed when the turn has come; the map itself does not change
}

// turn is the moment from which a worker may ask for a lock. That of the rival comes when the holder has it.
type turn struct{ role, key string }

// Claim is what a holder shows to the resource, and what it writes.
type Claim struct {
	Role  string // whose it is
	Key   string
	Token fencing.Token // 0: nothing is checked
	Owner string        // "": only the token is compared
	Value string        // that is written
}

// Answer is what the resource says.
type Answer struct {
	Value string              // that was there
	Stale *fencing.StaleError // the token was refused
}

// openResource serves a new table on a socket, until the end of t.
func openResource(t testing.TB, trials []trial) *Resource {
	dir := t.TempDir()
	db, err := sql.Open("sqlite", "file:"+filepath.Join(dir, "resource.db")+
		"?_txlock=immediate&_pragma=busy_timeout(10000)&_pragma=journal_mode(wal)&_pragma=synchronous(off)")
	harness.Must(t, err)
	t.Cleanup(func() { _ = db.Close() })
	db.SetMaxOpenConns(1) // SQLite writes one after the other in any case
	fence, err := sqlfence.New(sqlfence.SQLite)
	harness.Must(t, err)
	harness.Must(t, fence.Create(t.Context(), db))
	_, err = db.Exec("CREATE TABLE things (name TEXT PRIMARY KEY, value TEXT NOT NULL, before TEXT NOT NULL)")
	harness.Must(t, err)
	for _, trial := range trials {
		_, err = db.Exec("INSERT INTO things VALUES (?, 'new', '')", trial.Key)
		harness.Must(t, err)
	}
	r := &Resource{db: db, fence: fence, socket: filepath.Join(dir, "resource"), inside: map[string]map[string]bool{"holder": {}, "rival": {}}}
	r.turns = map[turn]chan struct{}{}
	for role := range r.inside {
		for _, trial := range trials {
			r.turns[turn{role, trial.Key}] = make(chan struct{})
		}
	}
	r.serve(t)
	return r
}

// serve answers on the socket until the end of t.
func (r *Resource) serve(t testing.TB) {
	server := rpc.NewServer()
	harness.Must(t, server.Register(r))
	listener, err := net.Listen("unix", r.socket)
	harness.Must(t, err)
	var all sync.WaitGroup
	all.Go(func() { // ended by closing the listener
		for {
			conn, err := listener.Accept()
			if err != nil {
				return
			}
			all.Go(func() { server.ServeConn(conn) }) // ended by the worker's end
		}
	})
	t.Cleanup(func() {
		_ = listener.Close()
		for turn := range r.turns { // ServeConn waits for calls in flight
			r.giveTurn(turn.role, turn.key)
		}
		all.Wait()
	})
}

// entered returns how many locks a worker has taken.
func (r *Resource) entered(role string) int {
	r.mu.Lock()
	defer r.mu.Unlock()
	return len(r.inside[role])
}

// enters notes that a holder has taken its lock.
func (r *Resource) enters(c Claim) {
	if !r.rivalHeldBack.Load() {
		r.giveTurn("rival", c.Key)
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.inside[c.Role][c.Key] = true
}

// giveTurn lets a worker ask for a lock. It may be called again.
func (r *Resource) giveTurn(role, key string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	select {
	case <-r.turns[turn{role, key}]:
	default:
		close(r.turns[turn{role, key}])
	}
}

// AwaitTurn returns when the worker may ask for the lock.
func (r *Resource) AwaitTurn(c Claim, _ *Answer) error {
	<-r.turns[turn{c.Role, c.Key}]
	return nil
}

// Enter makes the resource refuse all older tokens.
func (r *Resource) Enter(c Claim, a *Answer) error {
	r.enters(c)
	return a.take(r.fence.Enter(context.Background(), r.db, c.Key, c.Token, fencing.By(c.Owner)))
}

// Read returns what is there.
func (r *Resource) Read(c Claim, a *Answer) error {
	r.enters(c)
	return r.db.QueryRow("SELECT value FROM things WHERE name = ?", c.Key).Scan(&a.Value)
}

// Write puts the value into the row, and returns what was there, if the token is not stale.
func (r *Resource) Write(c Claim, a *Answer) error {
	tx, err := r.db.Begin()
	if err != nil {
		return err
	}
	defer func() { _ = tx.Rollback() }() // after a commit it does nothing
	if c.Token != 0 {
		err := r.fence.Raise(context.Background(), tx, c.Key, c.Token, fencing.By(c.Owner))
		if err != nil {
			return a.take(err)
		}
	}
	err = tx.QueryRow("UPDATE things SET before = value, value = ? WHERE name = ? RETURNING before", c.Value, c.Key).Scan(&a.Value)
	if err != nil {
		return err
	}
	return tx.Commit()
}

// take makes a refusal an answer: errors cross processes as texts.
func (a *Answer) take(err error) error {
	if errors.As(err, &a.Stale) {
		return nil
	}
	return err
}
