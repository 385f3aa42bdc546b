//go:build unix

package sqltest

import (
	"context"
	"database/sql"
	"net/http"
	"net/http/httptest"
	"os"
	"regexp"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/internal/redistest"
)

// These tests cancel the manual's code during a write, and judge it by the rows in the database.

// The README's handler takes these for given. Only TestDocsClientHangsUp sets them.
var (
	locker *holdfast.Locker
	ship   func(ctx context.Context, order string) error
)

func shipOrder(w http.ResponseWriter, r *http.Request) {
	lock, err := locker.Acquire(r.Context(), "order:"+r.PathValue("id"),
		holdfast.WithWait(10*time.Second), // wait this long for the lock
		holdfast.WithMaxWaiters(10),       // fail at once if ten others are waiting
		holdfast.WithoutCancel(),          // finish the work if the client hangs up
		holdfast.WithMaxHold(time.Minute), // cancel work that is stuck
	)
	if err != nil {
		http.Error(w, "try again", http.StatusServiceUnavailable)
		return
	}
	defer lock.Release()

	// The lock's context is canceled if the lock is lost.
	if err := ship(lock.Context(), r.PathValue("id")); err != nil {
		http.Error(w, "failed", http.StatusInternalServerError)
	}
}

// service has what the leader of docs/usage.md needs.
type service struct {
	locker     *holdfast.Locker
	relayBatch func(context.Context) error
}

func (s *service) relayOutbox(ctx context.Context) error {
	for {
		err := s.locker.Do(ctx, "outbox:step", s.relayBatch, holdfast.WithoutCancel())
		if err != nil {
			return err
		}
		select {
		case <-time.After(time.Second):
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

// The functions above are those that the manual shows.
func TestDocsWritersAreCopies(t *testing.T) {
	copies, err := os.ReadFile("docs_writes_test.go")
	require.NoError(t, err)
	for page, name := range map[string]string{"README.md": "shipOrder", "docs/usage.md": "relayOutbox"} {
		text, err := os.ReadFile("../../../" + page)
		require.NoError(t, err)
		function := regexp.MustCompile(`(?m)^func .*` + name + `\((?s:.*?)^}`)
		require.Equal(t, string(function.Find(text)), string(function.Find(copies)), page)
	}
}

// shipments is a table whose commits wait at a gate. Like a commit that waits for its disk, they cannot be canceled.
type shipments struct {
	*env
	table, gate string
	closed      *sql.Tx              // locks the table gate
	reads       chan context.Context // the contexts of the first two calls of ship, after each has read
}

func (e *env) shipments() *shipments {
	s := &shipments{env: e, table: e.create("shipments", "id TEXT"), gate: e.create("gate", ""), reads: make(chan context.Context, 2)}
	// One cancellation can arrive twice, the second time in the handler of the first.
	e.exec(`CREATE FUNCTION pass_` + s.gate + `() RETURNS trigger LANGUAGE plpgsql AS $$
		BEGIN
			LOOP
				BEGIN
					BEGIN
						LOCK TABLE ` + s.gate + ` IN SHARE MODE;
						RETURN NULL;
					EXCEPTION WHEN query_canceled THEN
					END;
				EXCEPTION WHEN query_canceled THEN
				END;
			END LOOP;
		END $$`)
	e.exec("CREATE CONSTRAINT TRIGGER gate AFTER INSERT ON " + s.table +
		" INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION pass_" + s.gate + "()")
	var err error
	s.closed, err = e.db.BeginTx(e.Context(), nil)
	require.NoError(e, err)
	_, err = s.closed.ExecContext(e.Context(), "LOCK TABLE "+s.gate)
	require.NoError(e, err)
	return s
}

// ship ships an order unless that has been done.
func (s *shipments) ship(ctx context.Context, order string) error {
	var shipped bool
	err := s.db.QueryRowContext(ctx, "SELECT COUNT(*) > 0 FROM "+s.table+" WHERE id = $1", order).Scan(&shipped)
	if err != nil {
		return err
	}
	select {
	case s.reads <- ctx:
	default:
	}
	if !shipped {
		_, err = s.db.ExecContext(ctx, "INSERT INTO "+s.table+" VALUES ($1)", order)
	}
	return err
}

// awaitCommits waits until n commits are at the gate.
func (s *shipments) awaitCommits(n int64) {
	redistest.Eventually(s.T, limit, "commits wait at the gate", func() bool {
		return s.int("SELECT COUNT(*) FROM pg_locks WHERE NOT granted AND relation = '"+s.gate+"'::regclass") == n
	})
}

// openAfter opens the gate after caller, the context of the first holder's call, is canceled. If that has interrupted the
// write, the lock passes on, and the gate stays closed until the next holder has written too. It returns when that
// holder has read.
func (s *shipments) openAfter(caller context.Context) {
	<-caller.Done()
	// Cause returns only after the cancellation has reached all derived contexts.
	require.ErrorIs(s, context.Cause(caller), context.Canceled)
	write := <-s.reads
	if write.Err() != nil {
		s.awaitCommits(2)
	}
	require.NoError(s, s.closed.Rollback())
	redistest.Eventually(s.T, limit, "the next holder reads", func() bool { return len(s.reads) > 0 })
}

// rows counts the shipments, after the commits in flight have ended.
func (s *shipments) rows() int64 {
	s.exec("DO $$ BEGIN LOCK TABLE " + s.table + "; END $$")
	return s.int("SELECT COUNT(*) FROM " + s.table)
}

func (e *env) newLocker(redis *redistest.Server) *holdfast.Locker {
	l, err := holdfast.New(redis.Client())
	require.NoError(e, err)
	e.Cleanup(func() { require.NoError(e, l.Close()) })
	return l
}

// Two requests want to ship one order, and the client of the first hangs up during its write.
func TestDocsClientHangsUp(t *testing.T) {
	t.Parallel()
	run(t, "postgres", postgres, func(e *env) {
		table := e.shipments()
		locker, ship = e.newLocker(redistest.Start(e.T)), table.ship
		requests := make(chan context.Context, 2)
		routes := http.NewServeMux()
		routes.HandleFunc("POST /orders/{id}", func(w http.ResponseWriter, r *http.Request) {
			requests <- r.Context()
			shipOrder(w, r)
		})
		web := httptest.NewServer(routes)
		e.Cleanup(web.Close)
		request := func(ctx context.Context) <-chan error {
			result := make(chan error, 1)
			go func() { result <- post(ctx, web.Client(), web.URL+"/orders/7") }() // ends with ctx
			return result
		}

		leaving, hangUp := context.WithCancel(e.Context())
		defer hangUp()
		first := request(leaving)
		table.awaitCommits(1)
		second := request(e.Context())
		redistest.Eventually(e.T, limit, "the second request waits", func() bool {
			state, err := locker.Inspect(e.Context(), "order:7")
			return err == nil && len(state.Waiters) == 1
		})
		hangUp()
		table.openAfter(<-requests)

		require.ErrorIs(e, <-first, context.Canceled)
		require.NoError(e, <-second)
		require.Equal(e, int64(1), table.rows(), "shipments of the order")
	})
}

// A leader gets SIGTERM during its write, and shuts down as the manual says. Another replica takes over.
func TestDocsLeaderIsDeployed(t *testing.T) {
	t.Parallel()
	run(t, "postgres", postgres, func(e *env) {
		table, redis := e.shipments(), redistest.Start(e.T)
		start := func(running context.Context) <-chan error {
			s := &service{e.newLocker(redis), func(ctx context.Context) error { return table.ship(ctx, "7") }}
			go func() { _ = s.locker.Lead(running, "outbox", s.relayOutbox) }() // ends with running
			exited := make(chan error, 1)
			context.AfterFunc(running, func() { exited <- s.locker.Shutdown(e.Context()) })
			return exited
		}

		old, stopOld := context.WithCancel(e.Context())
		defer stopOld()
		oldExited := start(old)
		table.awaitCommits(1)
		next, stopNext := context.WithCancel(e.Context())
		defer stopNext()
		nextExited := start(next)
		stopOld()
		table.openAfter(old)
		stopNext()

		require.NoError(e, <-oldExited)
		require.NoError(e, <-nextExited)
		require.Equal(e, int64(1), table.rows(), "shipments of the order")
	})
}
