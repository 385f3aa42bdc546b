//go:build unix

package sqltest

import (
	"bytes"
	"context"
	"database/sql"
	"database/sql/driver"
	"errors"
	"io"
	"net"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"

	_ "github.com/lib/pq"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast/fencing"
	"github.com/holdfast-go/holdfast/fencing/sqlfence"
	"github.com/holdfast-go/holdfast/internal/redistest"
)

// embeddingPool is like sqlx.DB.
type embeddingPool struct{ *sql.DB }

// opaquePool hides the driver.
type opaquePool struct{ sqlfence.Querier }

// loggingPool converts the arguments itself, as a logger does.
type loggingPool struct{ *sql.DB }

func (p loggingPool) ExecContext(ctx context.Context, query string, args ...any) (sql.Result, error) {
	for _, arg := range args {
		if _, err := driver.DefaultParameterConverter.ConvertValue(arg); err != nil {
			return nil, err
		}
	}
	return p.DB.ExecContext(ctx, query, args...)
}

// timingPool converts the arguments after the statement, as a logger of durations does.
type timingPool struct{ sqlfence.Querier }

func (p timingPool) ExecContext(ctx context.Context, query string, args ...any) (sql.Result, error) {
	result, err := p.Querier.ExecContext(ctx, query, args...)
	for _, arg := range args {
		_, _ = driver.DefaultParameterConverter.ConvertValue(arg)
	}
	return result, err
}

// unitOfWork is a pool that runs its statements in the current transaction.
type unitOfWork struct {
	*sql.DB
	tx *sql.Tx
}

func (u unitOfWork) ExecContext(ctx context.Context, query string, args ...any) (sql.Result, error) {
	return u.tx.ExecContext(ctx, query, args...)
}

var wrappers = map[string]func(*sql.DB) sqlfence.Querier{
	"pool":      func(db *sql.DB) sqlfence.Querier { return db },
	"embedding": func(db *sql.DB) sqlfence.Querier { return embeddingPool{db} },
	"opaque":    func(db *sql.DB) sqlfence.Querier { return opaquePool{db} },
	"logging":   func(db *sql.DB) sqlfence.Querier { return loggingPool{db} },
	"timing":    func(db *sql.DB) sqlfence.Querier { return timingPool{db} },
	"both":      func(db *sql.DB) sqlfence.Querier { return timingPool{loggingPool{db}} },
}

func libPQ() server {
	s := postgres
	s.driver = "postgres"
	return s
}

// stock returns a table whose row 1 has 10 pairs.
func (e *env) stock() sqlfence.Rows {
	table := e.create("stock", "id INT PRIMARY KEY, pairs INT, token BIGINT")
	e.exec("INSERT INTO " + table + " VALUES (1, 10, 0)")
	return sqlfence.Rows{Dialect: e.dialect, Table: table, ID: "id", Token: "token"}
}

// losingProxy returns the server behind a proxy, which closes one connection instead of passing on the reply to an UPDATE.
func (e *env) losingProxy() server {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(e, err)
	_, port, err := net.SplitHostPort(listener.Addr().String())
	require.NoError(e, err)
	s, socket, reply := e.server, filepath.Join(e.dir, ".s.PGSQL.5432"), "UPDATE 1\x00"
	if e.dialect == sqlfence.MySQL {
		socket, reply = filepath.Join(e.dir, "s"), "Rows matched: 1"
		s.dsn = strings.Replace(s.dsn, "unix("+socket+")", "tcp(127.0.0.1:"+port+")", 1)
	} else {
		s.dsn = strings.Replace(s.dsn, "host="+e.dir+" port=5432", "host=127.0.0.1 port="+port, 1)
	}
	var (
		lost atomic.Bool
		wg   sync.WaitGroup
	)
	serve := func(front net.Conn) {
		defer func() { _ = front.Close() }()
		back, err := net.Dial("unix", socket)
		if err != nil {
			return
		}
		wg.Go(func() { _, _ = io.Copy(back, front); _ = back.Close() }) // It ends with front.
		for buffer := make([]byte, 64<<10); ; {
			n, err := back.Read(buffer)
			if err != nil || (bytes.Contains(buffer[:n], []byte(reply)) && !lost.Swap(true)) {
				return
			}
			_, _ = front.Write(buffer[:n])
		}
	}
	wg.Go(func() { // It ends with the listener.
		for front, err := listener.Accept(); err == nil; front, err = listener.Accept() {
			wg.Go(func() { serve(front) }) // It ends when the pool is closed.
		}
	})
	e.Cleanup(func() { _ = listener.Close(); wg.Wait() })
	return s
}

func TestUpdateIsNotResent(t *testing.T) {
	test := func(e *env) {
		stock := e.stock()
		for name, wrap := range wrappers {
			e.exec("UPDATE " + stock.Table + " SET pairs = 10")
			db := open(e.T, e.losingProxy())
			sell := func() error { return stock.Update(e.bounded(), wrap(db), 1, 1, e.sql("pairs = pairs - ?"), 1) }
			err := sell()
			require.EqualValues(e, 9, e.int("SELECT pairs FROM "+stock.Table), name)
			require.Error(e, err, name)
			require.NotErrorIs(e, err, fencing.ErrStale, name)

			require.NoError(e, sell(), name)
			require.EqualValues(e, 8, e.int("SELECT pairs FROM "+stock.Table), name)
			require.NoError(e, db.Close())
		}
	}
	eachServer(t, test)
	run(t, "lib/pq", libPQ(), test)
	run(t, "lib/pq binary", libPQ().with(" binary_parameters=yes"), test)
	for _, mode := range []string{"exec", "describe_exec", "cache_describe"} {
		run(t, "postgres "+mode, postgres.with(" default_query_exec_mode="+mode), test)
	}
}

// fill leaves idle connections in a pool, each of which has run a statement.
func (e *env) fill(db *sql.DB, statement string) {
	ctx := e.bounded()
	var conns []*sql.Conn
	for range 8 {
		conn, err := db.Conn(ctx)
		require.NoError(e, err)
		_, err = conn.ExecContext(ctx, statement)
		require.NoError(e, err)
		conns = append(conns, conn)
	}
	for _, conn := range conns {
		require.NoError(e, conn.Close())
	}
}

// After a failover, the open connections are read-only, and new ones are not.
func TestUpdateLeavesReadOnlyConnections(t *testing.T) {
	t.Parallel()
	run(t, "mariadb", mariadb, func(e *env) {
		stock := e.stock()
		for name, wrap := range wrappers {
			db := open(e.T, e.with("&rejectReadOnly=true"))
			e.fill(db, "SET SESSION TRANSACTION READ ONLY")
			require.NoError(e, stock.Update(e.bounded(), wrap(db), 1, 1, "pairs = pairs - 1"), name)
			require.NoError(e, db.Close())
		}
		require.EqualValues(e, 10-len(wrappers), e.int("SELECT pairs FROM "+stock.Table))
	})
}

// closeSessions makes PostgreSQL close the connections of an application. A session is no longer listed some time before
// its process exits, and only that closes its socket.
func (e *env) closeSessions(application string) {
	for {
		pid := e.int("SELECT COALESCE(max(pid), 0) FROM pg_stat_activity WHERE application_name = ?", application)
		if pid == 0 {
			return
		}
		e.exec("SELECT pg_terminate_backend(?)", pid)
		redistest.Eventually(e, limit, "the session's process has exited", func() bool {
			return errors.Is(syscall.Kill(int(pid), 0), syscall.ESRCH)
		})
	}
}

// The server closes the idle connections, as at a restart.
func TestUpdateSkipsClosedConnections(t *testing.T) {
	t.Parallel()
	test := func(e *env) {
		ctx, stock := e.bounded(), e.stock()
		for name, wrap := range wrappers {
			db := open(e.T, e.with(" application_name="+stock.Table+name))
			e.fill(db, "SELECT 1")
			e.fill(db, "SELECT 1") // pgx pings a connection at its first reuse, which would hide the fault.
			e.closeSessions(stock.Table + name)
			require.NoError(e, stock.Update(ctx, wrap(db), 1, 2, "pairs = pairs - 1"), name)

			db.SetMaxOpenConns(1)
			require.ErrorIs(e, stock.Update(ctx, wrap(db), 1, 1, "pairs = 0"), fencing.ErrStale, name)
			require.NoError(e, db.Close())
		}
		require.EqualValues(e, 10-len(wrappers), e.int("SELECT pairs FROM "+stock.Table))
	}
	run(t, "lib/pq", libPQ(), test)
	run(t, "postgres", postgres, test)
	run(t, "postgres simple protocol", postgres.with(" default_query_exec_mode=simple_protocol"), test)
}

func TestUpdateGoesThroughItsWrapper(t *testing.T) {
	t.Parallel()
	run(t, "lib/pq", libPQ(), func(e *env) {
		ctx, stock := e.bounded(), e.stock()
		tx, err := e.db.BeginTx(ctx, nil)
		require.NoError(e, err)
		require.NoError(e, stock.Update(ctx, unitOfWork{e.db, tx}, 1, 1, "pairs = 0"))
		require.NoError(e, tx.Rollback())
		require.EqualValues(e, 10, e.int("SELECT pairs FROM "+stock.Table))
	})
}
