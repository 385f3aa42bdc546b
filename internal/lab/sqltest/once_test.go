//go:build unix

package sqltest

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/stdlib"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast/fencing/once"
	"github.com/holdfast-go/holdfast/fencing/once/oncetest"
	"github.com/holdfast-go/holdfast/fencing/sqlfence"
)

func (e *env) onceStore() *once.SQLStore {
	e.Helper()
	s, err := once.NewSQL(e.db, e.dialect, once.WithTable("once"+e.suffix))
	require.NoError(e, err)
	require.NoError(e, s.Create(e.Context()))
	require.NoError(e, s.Create(e.Context()), "again")
	return s
}

// retrying calls its store again when the database says that a transaction is to be run again, as it may
// when many meet.
type retrying struct{ once.Store }

func (p retrying) Begin(ctx context.Context, id, run string) (r once.Record, err error) {
	err = retry(ctx, func() error { r, err = p.Store.Begin(ctx, id, run); return err })
	return r, err
}

func (p retrying) End(ctx context.Context, id, run string, state once.State, payload []byte) error {
	return retry(ctx, func() error { return p.Store.End(ctx, id, run, state, payload) })
}

func (p retrying) Abandon(ctx context.Context, id, run string) error {
	return retry(ctx, func() error { return p.Store.Abandon(ctx, id, run) })
}

func (p retrying) Resolve(ctx context.Context, id string, result []byte) error {
	return retry(ctx, func() error { return p.Store.Resolve(ctx, id, result) })
}

func (p retrying) Forget(ctx context.Context, id string) error {
	return retry(ctx, func() error { return p.Store.Forget(ctx, id) })
}

func TestOnceStore(t *testing.T) {
	each(t, func(e *env) { oncetest.Run(e.T, retrying{e.onceStore()}) })
}

// Many who run one operation at once call its function once, and those who come after have
// its result.
func TestOnceRun(t *testing.T) {
	each(t, func(e *env) {
		r, err := once.New(e.onceStore(), once.WithGrace(limit))
		require.NoError(e, err)
		ctx := e.bounded()
		for round := range 10 {
			id := fmt.Sprint("charge", round)
			var calls atomic.Int64
			run := func(int) error {
				for {
					got, err := r.Run(ctx, id, func(context.Context) ([]byte, error) {
						calls.Add(1)
						return []byte("receipt"), nil
					})
					switch {
					case err == nil && string(got) == "receipt":
						return nil
					case err == nil:
						return fmt.Errorf("the result is %q", got)
					case errors.Is(err, once.ErrInProgress), errors.Is(err, once.ErrNotDone) && ctx.Err() == nil:
						pause(ctx, 2)
					default:
						return err
					}
				}
			}
			require.NoError(e, errors.Join(together(run)...))
			require.EqualValues(e, 1, calls.Load())
		}
	})
}

// Of many who end, give back, forget and claim at once none gets an error but that of its
// database, and what is left is a record of one of them, or none.
func TestOnceContention(t *testing.T) {
	each(t, func(e *env) {
		s, ctx := e.onceStore(), e.bounded()
		errs := together(func(i int) error {
			run := fmt.Sprint("run", i)
			for range 20 {
				r, err := s.Begin(ctx, "id", run)
				if err == nil && r.Run == run {
					switch i % 3 {
					case 0:
						err = s.Abandon(ctx, "id", run)
					case 1:
						err = s.Forget(ctx, "id")
					default:
						if err = s.End(ctx, "id", run, once.Done, []byte(run)); err == nil {
							err = s.Forget(ctx, "id")
						}
					}
				}
				if err != nil && !retryable(err) && !errors.Is(err, once.ErrLost) {
					return err
				}
			}
			return nil
		})
		require.NoError(e, errors.Join(errs...))
		r, err := s.Begin(ctx, "id", "last")
		require.NoError(e, err)
		require.Contains(e, []once.State{once.Running, once.Done}, r.State)
	})
}

func TestOncePurge(t *testing.T) {
	each(t, func(e *env) {
		s, ctx, start := e.onceStore(), e.Context(), time.Now()
		for id, state := range map[string]once.State{"old": once.Done, "new": once.Done, "unknown": once.Unknown} {
			_, err := s.Begin(ctx, id, "run")
			require.NoError(e, err)
			require.NoError(e, s.End(ctx, id, "run", state, []byte("x")))
		}
		_, err := s.Begin(ctx, "running", "run")
		require.NoError(e, err)
		r, err := s.Begin(ctx, "new", "other")
		require.NoError(e, err)
		require.WithinDuration(e, time.Now(), r.Since, time.Minute)
		e.exec("UPDATE once"+e.suffix+" SET since = since - 7200 WHERE id <> ?", "new")
		n, err := s.Purge(ctx, time.Hour)
		require.NoError(e, err)
		require.EqualValues(e, 1, n, "only the old result")
		require.EqualValues(e, 3, e.int("SELECT COUNT(*) FROM once"+e.suffix))
		_, err = s.Purge(ctx, 30)
		require.ErrorContains(e, err, "write 30*time.Second")
		_, err = s.Purge(ctx, -1)
		require.Error(e, err)
		for _, age := range []time.Duration{math.MaxInt64, math.MaxInt64 - time.Second, time.Millisecond} {
			_, err = s.Purge(ctx, age)
			require.NoError(e, err)
			if time.Since(start) < max(age, time.Second) { // on a slow machine the new result is old by now
				require.EqualValues(e, 3, e.int("SELECT COUNT(*) FROM once"+e.suffix))
			}
		}
	})
}

// Purge locks no row that stays: it does not wait for a transaction that has locked them all.
func TestOncePurgeLocksNoOthers(t *testing.T) {
	eachServer(t, func(e *env) {
		s, table := e.onceStore(), "once"+e.suffix
		for _, old := range []int{1, 20, 1100} {
			rows := []string{"('1x', 'running', '', 0, '')", "('z', 'unknown', '', 0, '')"}
			for i := range old {
				rows = append(rows, fmt.Sprintf("('%d', 'done', '', 0, '')", i))
			}
			e.exec("INSERT INTO " + table + " VALUES " + strings.Join(rows, ","))
			require.NoError(e, e.transact(e.Context(), sql.LevelDefault, func(tx *sql.Tx) error {
				for _, id := range []string{"1x", "z"} {
					_, err := tx.ExecContext(e.Context(), e.sql("UPDATE "+table+" SET since = 1 WHERE id = ?"), id)
					require.NoError(e, err)
				}
				n, err := s.Purge(e.bounded(), time.Hour)
				require.EqualValues(e, old, n, err)
				return err
			}))
			require.EqualValues(e, 2, e.int("SELECT COUNT(*) FROM "+table))
			e.exec("TRUNCATE TABLE " + table)
		}
	})
}

// queryLog is a [pgx.QueryTracer] that records the queries of one goroutine.
type queryLog []pgx.TraceQueryStartData

func (l *queryLog) TraceQueryStart(ctx context.Context, _ *pgx.Conn, query pgx.TraceQueryStartData) context.Context {
	*l = append(*l, query)
	return ctx
}

func (*queryLog) TraceQueryEnd(context.Context, *pgx.Conn, pgx.TraceQueryEndData) {}

// PostgreSQL finds the few old results of a large table through the index that Purge's comment advises.
func TestOncePurgeUsesIndex(t *testing.T) {
	t.Parallel()
	run(t, "postgres", postgres, func(e *env) {
		config, err := pgx.ParseConfig(e.dsn)
		require.NoError(e, err)
		var queries queryLog
		config.Tracer = &queries
		e.db = stdlib.OpenDB(*config)
		defer e.db.Close()
		s, table, index := e.onceStore(), "once"+e.suffix, "by_since"+e.suffix
		e.exec("INSERT INTO " + table + " SELECT n, 'done', '', CASE WHEN n <= 10 THEN 0 ELSE EXTRACT(EPOCH FROM now()) END, ''" +
			" FROM generate_series(1, 10000) n")
		e.exec("CREATE INDEX " + index + " ON " + table + " (since)")
		e.exec("ANALYZE " + table)

		queries = nil
		n, err := s.Purge(e.Context(), time.Hour)
		require.NoError(e, err)
		require.EqualValues(e, 10, n)
		search, plan := queries[0], ""
		require.NoError(e, e.db.QueryRowContext(e.Context(), "EXPLAIN (FORMAT JSON) "+search.SQL, search.Args...).Scan(&plan))
		require.Contains(e, plan, index)
	})
}

// addResults adds results with random ids that begin with prefix. They are either new, or as old as can be.
func (e *env) addResults(prefix string, count int, old bool) {
	e.Helper()
	e.exec(fmt.Sprintf("INSERT INTO once%s SELECT '%s' || md5(n::text), 'done', '', CASE WHEN %t THEN 0 ELSE EXTRACT(EPOCH FROM now()) END, ''"+
		" FROM generate_series(1, %d) n", e.suffix, prefix, old, count))
}

// Whatever PostgreSQL believes about the table, Purge does not read it again for each batch.
func TestOncePurgeIsLinear(t *testing.T) {
	t.Parallel()
	const recent, old = 10_000, 10_000
	for name, c := range map[string]struct{ beforeImport, afterImport string }{
		"no statistics":       {},
		"fresh statistics":    {afterImport: "ANALYZE %s"},
		"outdated statistics": {beforeImport: "ANALYZE %s"},
		"an index on since":   {beforeImport: "ANALYZE %s", afterImport: "CREATE INDEX ON %s (since)"},
		"another type of id":  {beforeImport: "ALTER TABLE %s ALTER id TYPE char(64)"},
		"an index on state":   {afterImport: "CREATE INDEX ON %s (state, since)"},
	} {
		run(t, name, postgres, func(e *env) {
			e.db.SetMaxOpenConns(1) // Each connection publishes its own counters.
			s, table := e.onceStore(), "once"+e.suffix
			rowsRead := func() int64 {
				e.exec("SELECT pg_stat_force_next_flush()")
				return e.int("SELECT seq_tup_read + idx_tup_fetch FROM pg_stat_user_tables WHERE relname = ?", table)
			}
			e.exec("ALTER TABLE " + table + " SET (autovacuum_enabled = off)")
			e.addResults("mail:", recent, false)
			e.exec(strings.ReplaceAll(c.beforeImport, "%s", table))
			e.addResults("order:", old, true)
			e.exec(strings.ReplaceAll(c.afterImport, "%s", table))

			before := rowsRead()
			n, err := s.Purge(e.Context(), time.Hour)
			require.NoError(e, err)
			require.EqualValues(e, old, n)
			require.LessOrEqual(e, rowsRead()-before, int64(3*(recent+old)))
		})
	}
}

// No statement can read the whole table, as under a short statement_timeout. A view stands in for the clock: it cancels a
// statement that reads too many rows. The low cost makes PostgreSQL count a row before it tests any other condition.
func TestOncePurgeWithShortStatements(t *testing.T) {
	t.Parallel()
	run(t, "postgres", postgres, func(e *env) {
		e.onceStore()
		e.addResults("a:", 10, true)
		e.addResults("b:", 12_000, false)
		e.addResults("c:", 10, true)
		e.exec(strings.ReplaceAll(`CREATE FUNCTION count_rowSUFFIX() RETURNS boolean LANGUAGE plpgsql COST 0.01 AS $$
			DECLARE n int := coalesce(nullif(current_setting('test.rows', true), ''), '0')::int + 1;
			BEGIN
				IF n > 6000 THEN RAISE query_canceled; END IF;
				RETURN set_config('test.rows', n::text, true) <> '';
			END $$;
			CREATE VIEW limitedSUFFIX AS SELECT * FROM onceSUFFIX WHERE count_rowSUFFIX()`, "SUFFIX", e.suffix))
		s, err := once.NewSQL(e.db, e.dialect, once.WithTable("limited"+e.suffix))
		require.NoError(e, err)

		n, err := s.Purge(e.Context(), time.Hour)
		require.NoError(e, err)
		require.EqualValues(e, 20, n)
		require.EqualValues(e, 12_000, e.int("SELECT COUNT(*) FROM once"+e.suffix))
	})
}

// Purge stops at the end of the table, although further results keep becoming old. A trigger stands in
// for the clock: during each DELETE, the next result becomes old.
func TestOncePurgeEnds(t *testing.T) {
	t.Parallel()
	run(t, "postgres", postgres, func(e *env) {
		const old = 600 // This is more than one batch.
		s := e.onceStore()
		e.addResults("a:", old, true)
		e.addResults("b:", 100, false)
		e.exec(strings.ReplaceAll(`CREATE FUNCTION age_nextSUFFIX() RETURNS trigger LANGUAGE plpgsql AS $$
			BEGIN
				UPDATE onceSUFFIX SET since = 0 WHERE id = (SELECT min(id) FROM onceSUFFIX WHERE since > 0);
				RETURN NULL;
			END $$;
			CREATE TRIGGER age_next AFTER DELETE ON onceSUFFIX FOR EACH STATEMENT EXECUTE FUNCTION age_nextSUFFIX()`, "SUFFIX", e.suffix))

		n, err := s.Purge(e.Context(), time.Hour)
		require.NoError(e, err)
		require.EqualValues(e, old+1, n, "one result has become old before the second and last batch")
	})
}

func TestOnceLongerState(t *testing.T) {
	eachServer(t, func(e *env) {
		e.onceStore()
		e.exec("INSERT INTO once" + e.suffix + " VALUES ('id', 'compensating', '', 0, '')")
	})
}

// A service whose tables come from migrations needs no right to create them.
func TestCreateWithoutRight(t *testing.T) {
	eachServer(t, func(e *env) {
		user, server := "service"+e.suffix, e.server
		if e.dialect == sqlfence.PostgreSQL {
			server.dsn += " user=" + user
		} else {
			server.dsn = strings.NewReplacer("root@", user+"@", "/test?", "/?").Replace(server.dsn)
			user += "@localhost"
		}
		schema := "private" + e.suffix // in the default one everybody may have the right
		e.exec("CREATE SCHEMA " + schema)
		e.exec("CREATE USER " + user)
		db := open(e.T, server)
		store, err := once.NewSQL(db, e.dialect, once.WithTable(schema+".once"))
		require.NoError(e, err)
		fence, err := sqlfence.New(e.dialect, sqlfence.WithTable(schema+".marks"), sqlfence.WithTokenTable(schema+".tokens"))
		require.NoError(e, err)
		require.ErrorContains(e, store.Create(e.Context()), "denied")
		require.ErrorContains(e, fence.Create(e.Context(), db), "denied")

		e.exec(store.Schema())
		require.NoError(e, fence.Create(e.Context(), e.db))
		if e.dialect == sqlfence.PostgreSQL {
			e.exec("GRANT USAGE ON SCHEMA " + schema + " TO " + user)
		}
		for _, table := range []string{".once", ".marks", ".tokens"} {
			e.exec("GRANT SELECT, INSERT, UPDATE, DELETE ON " + schema + table + " TO " + user)
		}
		require.NoError(e, store.Create(e.Context()))
		require.NoError(e, fence.Create(e.Context(), db))
		e.exec("INSERT INTO " + schema + ".once VALUES ('id', 'done', '', 0, '')")
		n, err := store.Purge(e.Context(), time.Hour)
		require.NoError(e, err)
		require.EqualValues(e, 1, n)
	})
}

// A call whose context ends while it waits for a lock of the database leaves nothing that
// happens later.
func TestOnceContextEnds(t *testing.T) {
	eachServer(t, func(e *env) {
		s := e.onceStore()
		_, err := s.Begin(e.Context(), "id", "a")
		require.NoError(e, err)
		tx, err := e.db.BeginTx(e.Context(), nil)
		require.NoError(e, err)
		_, err = tx.ExecContext(e.Context(), e.sql("UPDATE once"+e.suffix+" SET since = since WHERE run = ?"), "a")
		require.NoError(e, err)
		for name, call := range map[string]func(context.Context) error{
			"forget":  func(ctx context.Context) error { return s.Forget(ctx, "id") },
			"abandon": func(ctx context.Context) error { return s.Abandon(ctx, "id", "a") },
			"resolve": func(ctx context.Context) error { return s.Resolve(ctx, "id", []byte("x")) },
			"end":     func(ctx context.Context) error { return s.End(ctx, "id", "a", once.Done, nil) },
		} {
			ctx, cancel := context.WithTimeout(e.Context(), 100*time.Millisecond)
			require.Error(e, call(ctx), name)
			cancel()
		}
		require.NoError(e, tx.Rollback())
		r, err := s.Begin(e.Context(), "id", "b")
		require.NoError(e, err)
		require.Equal(e, once.Running, r.State)
		require.Equal(e, "a", r.Run)
	})
}

// A Run whose context ends at any moment, also while its claim is being committed, gives the
// claim back: the id can be run again.
func TestOnceEndedRuns(t *testing.T) {
	each(t, func(e *env) {
		s := e.onceStore()
		r, err := once.New(s, once.WithGrace(limit))
		require.NoError(e, err)
		const runs = 300
		called := make([]bool, runs)
		require.NoError(e, errors.Join(together(func(i int) error {
			for n := i; n < runs; n += writers {
				ctx, cancel := context.WithTimeout(e.Context(), time.Duration(rand.IntN(3000))*time.Microsecond)
				_, _ = r.Run(ctx, fmt.Sprint(n), func(context.Context) ([]byte, error) {
					called[n] = true
					return nil, nil
				})
				cancel()
			}
			return nil
		})...))
		for n := range called {
			if !called[n] {
				_, err := r.Run(e.bounded(), fmt.Sprint(n), func(context.Context) ([]byte, error) { return nil, nil })
				require.NoError(e, err, n)
			}
		}
	})
}

// A database whose transactions are stricter by default changes nothing.
func TestOnceAtAnyDefault(t *testing.T) {
	t.Parallel()
	for _, level := range []string{"read committed", "repeatable read", "serializable"} {
		run(t, level, postgres.with(" default_transaction_isolation='"+level+"'"), func(e *env) {
			s := e.onceStore()
			require.NoError(e, errors.Join(together(func(i int) error {
				_, err := s.Begin(e.Context(), "id", fmt.Sprint(i))
				return err
			})...))
			oncetest.Run(e.T, retrying{s})
		})
	}
}

func TestOnceArguments(t *testing.T) {
	db, err := sql.Open("sqlite", ":memory:")
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, db.Close()) })
	refused := func(_ *once.SQLStore, err error) { require.Error(t, err) }
	refused(once.NewSQL(nil, sqlfence.SQLite))
	refused(once.NewSQL(db, 0))
	refused(once.NewSQL(db, 4))
	refused(once.NewSQL(db, sqlfence.SQLite, nil))
	refused(once.NewSQL(db, sqlfence.SQLite, once.WithTable("a; b")))
	s, err := once.NewSQL(db, sqlfence.SQLite)
	require.NoError(t, err)
	require.Contains(t, s.Schema(), "CREATE TABLE IF NOT EXISTS `once_operations`")
	_, err = s.Begin(t.Context(), "id", "run") // there is no table
	require.Error(t, err)
	_, err = s.Purge(t.Context(), 0)
	require.ErrorContains(t, err, "once: purge")
}
