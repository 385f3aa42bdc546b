//go:build unix

package sqltest

import (
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/jackc/pgx/v5/stdlib"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast/fencing"
	"github.com/holdfast-go/holdfast/fencing/sqlfence"
	"github.com/holdfast-go/holdfast/internal/memredis"
	"github.com/holdfast-go/holdfast/internal/redistest"
)

// eachPool runs f with a pool of pgx, in both protocols.
func eachPool(t *testing.T, f func(e *env, pool *pgxpool.Pool)) {
	t.Parallel()
	withPool := func(e *env) { f(e, e.pool("")) }
	run(t, "extended protocol", postgres, withPool)
	run(t, "simple protocol", postgres.with(" default_query_exec_mode=simple_protocol"), withPool)
}

func (e *env) pool(params string) *pgxpool.Pool {
	pool, err := pgxpool.New(e.Context(), e.dsn+params)
	require.NoError(e, err)
	e.Cleanup(pool.Close)
	return pool
}

func (e *env) raisePgx(pool *pgxpool.Pool, resource string, token fencing.Token, rules ...fencing.Rule) error {
	return pgx.BeginFunc(e.Context(), pool, func(tx pgx.Tx) error {
		return sqlfence.RaisePgx(e.Context(), e.fence, tx, resource, token, rules...)
	})
}

// Writers on pgx and on database/sql share their marks.
func TestRaisePgx(t *testing.T) {
	eachPool(t, func(e *env, pool *pgxpool.Pool) {
		const token = 1<<62 + 1
		require.ErrorIs(e, e.raisePgx(pool, "r", 0), fencing.ErrNoToken)
		require.NoError(e, e.raisePgx(pool, "r", token, fencing.By("a")))
		require.NoError(e, e.raisePgx(pool, "r", token, fencing.By("a")))
		require.ErrorIs(e, e.raisePgx(pool, "r", token, fencing.By("b")), fencing.ErrStale)
		require.ErrorIs(e, e.raisePgx(pool, "r", token, fencing.Once()), fencing.ErrStale)
		require.Equal(e, fencing.Claim{Token: token, Owner: "a"}, e.mark("r"))

		require.NoError(e, e.fence.Enter(e.Context(), e.db, "r", token+1))
		var stale *fencing.StaleError
		require.ErrorAs(e, e.raisePgx(pool, "r", token), &stale)
		require.Equal(e, fencing.StaleError{Resource: "r", Token: token, Seen: token + 1}, *stale)

		e.exec("DROP TABLE marks" + e.suffix)
		var refusal *pgconn.PgError
		require.ErrorAs(e, e.raisePgx(pool, "r", token), &refusal)
	})
}

// An old holder waits for the open transaction of a newer one, and is refused only if that commits.
func TestRaisePgxWaits(t *testing.T) {
	eachPool(t, func(e *env, pool *pgxpool.Pool) {
		ctx := e.bounded()
		for resource, want := range map[string]error{"committed": fencing.ErrStale, "rolled back": nil} {
			newer, err := pool.Begin(ctx)
			require.NoError(e, err)
			defer func() { _ = newer.Rollback(ctx) }()
			require.NoError(e, sqlfence.RaisePgx(ctx, e.fence, newer, resource, 2))
			older := make(chan error, 1)
			go func() { older <- e.raisePgx(pool, resource, 1) }() // ends with newer
			redistest.Eventually(e.T, time.Minute, "the older holder waits", func() bool {
				return e.int("SELECT count(*) FROM pg_stat_activity WHERE ? = ANY(pg_blocking_pids(pid))", int(newer.Conn().PgConn().PID())) == 1
			})
			if want != nil {
				require.NoError(e, newer.Commit(ctx))
			} else {
				require.NoError(e, newer.Rollback(ctx))
			}
			require.ErrorIs(e, <-older, want)
		}
	})
}

func TestUpdatePgx(t *testing.T) {
	eachPool(t, func(e *env, pool *pgxpool.Pool) {
		ctx, table := e.Context(), e.create("prices", "item BIGINT PRIMARY KEY, cents BIGINT, fence BIGINT")
		e.exec("INSERT INTO " + table + " (item) VALUES (7)")
		prices := sqlfence.Rows{Dialect: sqlfence.PostgreSQL, Table: table, ID: "item", Token: "fence"}
		require.NoError(e, sqlfence.UpdatePgx(ctx, prices, pool, 7, 2, "cents = $1", 999))
		require.ErrorIs(e, sqlfence.UpdatePgx(ctx, prices, pool, 8, 2, "cents = $1", 1), sqlfence.ErrNoRow)
		require.ErrorIs(e, pgx.BeginFunc(ctx, pool, func(tx pgx.Tx) error {
			return sqlfence.UpdatePgx(ctx, prices, tx, 7, 1, "cents = $1", 1)
		}), fencing.ErrStale)
		require.EqualValues(e, 999, e.int("SELECT cents FROM "+table))

		prices.Dialect = sqlfence.MySQL
		require.ErrorContains(e, sqlfence.UpdatePgx(ctx, prices, pool, 7, 3, ""), "needs the dialect PostgreSQL")
	})
}

// A sale is refused if its lock is lost while it waits for a connection. PostgreSQL needs real time, so this is one
// round of TestDocsForADay.
func TestDocsPgx(t *testing.T) {
	eachPool(t, func(e *env, _ *pgxpool.Pool) {
		ctx, schema := e.Context(), "shop"+e.suffix
		e.exec("CREATE SCHEMA " + schema)
		e.exec("CREATE TABLE " + schema + ".stock AS SELECT 'shoe' AS item, 5 AS pairs")
		pool := e.pool(" search_path=" + schema)
		db := stdlib.OpenDBFromPool(pool)
		defer db.Close()
		require.NoError(e, e.fence.Create(ctx, db))

		locks, slowPool := memredis.NewMiniredis(e.T), e.pool(" pool_max_conns=1 search_path="+schema)
		fast, slow := lockerOn(e.T, locks), lockerOn(e.T, locks)
		conn, err := slowPool.Acquire(ctx)
		require.NoError(e, err)
		defer conn.Release()
		overtake(e.T, locks,
			func() error { return sellPgx(ctx, slow, slowPool, e.fence) },
			func() error { return sellPgx(ctx, fast, pool, e.fence) },
			conn.Release)
		require.EqualValues(e, 4, e.int("SELECT pairs FROM "+schema+".stock"))
	})
}
