//go:build unix

package sqltest

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"path/filepath"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast/fencing"
	"github.com/holdfast-go/holdfast/fencing/once"
	"github.com/holdfast-go/holdfast/fencing/sqlfence"
	"github.com/holdfast-go/holdfast/internal/faulttest"
)

// tappedConnector opens connections whose commits pass a Tap. They can be read-only, which leaves other tests alone.
type tappedConnector struct {
	e        *env
	tap      *faulttest.Tap
	readOnly atomic.Bool
}

func (c *tappedConnector) Driver() driver.Driver { return c.e.db.Driver() }

func (c *tappedConnector) Connect(ctx context.Context) (driver.Conn, error) {
	conn, err := c.Driver().Open(c.e.dsn)
	if err != nil {
		return nil, err
	}
	if c.readOnly.Load() {
		statement := map[sqlfence.Dialect]string{
			sqlfence.PostgreSQL: "SET default_transaction_read_only = on",
			sqlfence.MySQL:      "SET SESSION TRANSACTION READ ONLY",
			sqlfence.SQLite:     "PRAGMA query_only = 1",
		}[c.e.dialect]
		if _, err := conn.(driver.ExecerContext).ExecContext(ctx, statement, nil); err != nil {
			_ = conn.Close()
			return nil, err
		}
	}
	return tappedConn{conn, c.tap}, nil
}

type tappedConn struct {
	driver.Conn
	tap *faulttest.Tap
}

func (c tappedConn) BeginTx(ctx context.Context, opts driver.TxOptions) (driver.Tx, error) {
	tx, err := c.Conn.(driver.ConnBeginTx).BeginTx(ctx, opts)
	return tappedTx{tx, c.tap}, err
}

type tappedTx struct {
	driver.Tx
	tap *faulttest.Tap
}

func (tx tappedTx) Commit() error {
	tx.tap.Pause()
	return tx.tap.Reply(tx.Tx.Commit())
}

// faults returns the faults of the database, a pool that has them, and the pool of another process.
func (e *env) faults() (server faulttest.Server, first, second *sql.DB) {
	connector := &tappedConnector{e: e, tap: new(faulttest.Tap)}
	first = sql.OpenDB(connector)
	first.SetMaxIdleConns(0) // Each call connects anew, and so notices a switch to read-only.
	e.Cleanup(func() { require.NoError(e, first.Close()) })
	impatient := e.server // SQLite ignores the context while it waits for a lock.
	impatient.dsn = strings.Replace(e.dsn, "busy_timeout(20000)", "busy_timeout(50)", 1)
	return faulttest.Server{Tap: connector.tap, PauseBlocks: true, ReadOnly: func(*testing.T) func() {
		connector.readOnly.Store(true)
		return func() { connector.readOnly.Store(false) }
	}}, first, open(e.T, impatient)
}

// textTable has a row with a text for each resource.
type textTable struct {
	e    *env
	name string
}

func (e *env) textTable() textTable {
	return textTable{e, e.create("texts", "id VARCHAR(200) PRIMARY KEY, data VARCHAR(200), token BIGINT")}
}

// appending is the assignment that appends the first argument to the data.
func (x textTable) appending() string {
	if x.e.dialect == sqlfence.MySQL {
		return "data = CONCAT(data, ?)"
	}
	return "data = data || ?"
}

// suite returns the suite for two ways to write. It inserts the row of a resource before the first write.
func (x textTable) suite(server faulttest.Server, first, second faulttest.Append) faulttest.Fence {
	inserted := map[string]bool{}
	return faulttest.Fence{
		Server: server, Second: second,
		First: func(ctx context.Context, resource string, token fencing.Token, text string) error {
			if !inserted[resource] {
				inserted[resource] = true
				x.e.exec("INSERT INTO "+x.name+" (id, data) VALUES (?, '')", resource)
			}
			return first(ctx, resource, token, text)
		},
		Read: func(t *testing.T, resource string) (data string) {
			row := x.e.db.QueryRowContext(t.Context(), x.e.sql("SELECT data FROM "+x.name+" WHERE id = ?"), resource)
			require.NoError(t, row.Scan(&data))
			return data
		},
	}
}

func TestRaiseFaults(t *testing.T) {
	each(t, func(e *env) {
		server, first, second := e.faults()
		table := e.textTable()
		appendIn := func(db *sql.DB) faulttest.Append {
			return func(ctx context.Context, resource string, token fencing.Token, text string) error {
				tx, err := db.BeginTx(ctx, nil)
				if err != nil {
					return err
				}
				defer tx.Rollback()
				if err := e.fence.Raise(ctx, tx, resource, token); err != nil {
					return err
				}
				if _, err := tx.ExecContext(ctx, e.sql("UPDATE "+table.name+" SET "+table.appending()+" WHERE id = ?"), text, resource); err != nil {
					return err
				}
				return tx.Commit()
			}
		}
		table.suite(server, appendIn(first), appendIn(second)).Run(e.T)
	})
}

func TestRaisePgxFaults(t *testing.T) {
	eachPool(t, func(e *env, pool *pgxpool.Pool) {
		table := e.textTable()
		var options pgx.TxOptions
		server := faulttest.Server{Tap: new(faulttest.Tap), PauseBlocks: true, ReadOnly: func(*testing.T) func() {
			options.AccessMode = pgx.ReadOnly
			return func() { options.AccessMode = pgx.ReadWrite }
		}}
		appendThrough := func(tap *faulttest.Tap) faulttest.Append {
			return func(ctx context.Context, resource string, token fencing.Token, text string) error {
				return tap.Reply(pgx.BeginTxFunc(ctx, pool, options, func(tx pgx.Tx) error {
					if err := sqlfence.RaisePgx(ctx, e.fence, tx, resource, token); err != nil {
						return err
					}
					_, err := tx.Exec(ctx, e.sql("UPDATE "+table.name+" SET "+table.appending()+" WHERE id = ?"), text, resource)
					tap.Pause()
					return err
				}))
			}
		}
		table.suite(server, appendThrough(server.Tap), appendThrough(new(faulttest.Tap))).Run(e.T)
	})
}

// tappedQuerier passes statements outside a transaction through a Tap.
type tappedQuerier struct {
	*sql.DB
	tap *faulttest.Tap
}

func (q tappedQuerier) ExecContext(ctx context.Context, query string, args ...any) (sql.Result, error) {
	if !strings.HasPrefix(query, "UPDATE") { // The faults are meant for the write, and not for a SELECT that precedes it.
		return q.DB.ExecContext(ctx, query, args...)
	}
	q.tap.Pause()
	result, err := q.DB.ExecContext(ctx, query, args...)
	return result, q.tap.Reply(err)
}

func TestRowsFaults(t *testing.T) {
	each(t, func(e *env) {
		server, first, _ := e.faults()
		server.PauseBlocks = false // Without a transaction no lock outlasts a statement.
		table := e.textTable()
		rows := sqlfence.Rows{Dialect: e.dialect, Table: table.name, ID: "id", Token: "token"}
		appendIn := func(q sqlfence.Querier) faulttest.Append {
			return func(ctx context.Context, resource string, token fencing.Token, text string) error {
				return rows.Update(ctx, q, resource, token, e.sql(table.appending()), text)
			}
		}
		table.suite(server, appendIn(tappedQuerier{first, server.Tap}), appendIn(e.db)).Run(e.T)
	})
}

func TestOnceFaults(t *testing.T) {
	each(t, func(e *env) {
		e.onceStore()
		server, first, second := e.faults()
		storeIn := func(db *sql.DB) once.Store {
			s, err := once.NewSQL(db, e.dialect, once.WithTable("once"+e.suffix))
			require.NoError(e, err)
			return s
		}
		faulttest.Once{Server: server, First: storeIn(first), Second: storeIn(second)}.Run(e.T)
	})
}

// A repetition sees the latest record, waits for no writer and leaves no transaction open, whatever the session's settings.
func TestOnceRepetitionOnMySQL(t *testing.T) {
	t.Parallel()
	test := func(e *env) {
		ctx, writer := e.bounded(), e.onceStore()
		db := open(e.T, e.server)
		db.SetMaxOpenConns(1)
		reader, err := once.NewSQL(db, e.dialect, once.WithTable("once"+e.suffix))
		require.NoError(e, err)
		requireState := func(want once.State) {
			r, err := reader.Begin(ctx, "id", "b")
			require.NoError(e, err)
			require.Equal(e, want, r.State)
			var inTransaction bool
			require.NoError(e, db.QueryRowContext(ctx, "SELECT @@in_transaction").Scan(&inTransaction))
			require.False(e, inTransaction)
		}
		_, err = writer.Begin(ctx, "id", "a")
		require.NoError(e, err)
		require.NoError(e, e.transact(ctx, sql.LevelDefault, func(tx *sql.Tx) error {
			_, err := tx.ExecContext(ctx, "UPDATE once"+e.suffix+" SET since = since + 1")
			requireState(once.Running)
			return err
		}))
		require.NoError(e, writer.End(ctx, "id", "a", once.Done, nil))
		requireState(once.Done)
	}
	run(t, "autocommit off", mariadb.with("&autocommit=0"), test)
	run(t, "serializable", mariadb.with("&tx_isolation=%27SERIALIZABLE%27"), test)
}

// A database without a free page begins no operation, and still has the results of those that are done.
func TestOnceOnFullSQLite(t *testing.T) {
	t.Parallel()
	dsn := "file:" + filepath.Join(t.TempDir(), "db") + "?_pragma=synchronous(OFF)"
	run(t, "sqlite", server{dialect: sqlfence.SQLite, driver: "sqlite", dsn: dsn}, func(e *env) {
		e.db.SetMaxOpenConns(1) // The limit belongs to the connection.
		runner, err := once.New(e.onceStore())
		require.NoError(e, err)
		e.exec("PRAGMA max_page_count = 1") // SQLite raises this to the current size.
		effects := 0
		charge := func(context.Context) ([]byte, error) { effects++; return nil, nil }
		done := 0
		for ; done < 1000; done++ {
			if _, err = runner.Run(e.Context(), strconv.Itoa(done), charge); err != nil {
				break
			}
		}
		require.ErrorIs(e, err, once.ErrNotDone)
		require.ErrorContains(e, err, "full")
		_, err = runner.Run(e.Context(), "0", charge)
		require.NoError(e, err)
		require.Equal(e, done, effects)
	})
}
