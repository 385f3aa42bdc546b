//go:build unix

package sqltest

import (
	"database/sql"
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast/fencing"
	"github.com/holdfast-go/holdfast/fencing/redisfence"
	"github.com/holdfast-go/holdfast/fencing/sqlfence"
	"github.com/holdfast-go/holdfast/internal/redistest"
)

func eachDriver(b *testing.B, f func(b *testing.B, d sqlfence.Dialect, db *sql.DB)) {
	for _, s := range []server{postgres, libPQ(), mariadb} {
		b.Run(s.driver, func(b *testing.B) { f(b, s.dialect, open(b, s)) })
	}
}

// BenchmarkGate checks a token that the gate knows already.
func BenchmarkGate(b *testing.B) {
	check := func(b *testing.B, marks fencing.Marks) {
		g, err := fencing.NewGate(fencing.WithMarks(marks))
		require.NoError(b, err)
		require.NoError(b, g.Enter(b.Context(), "r", 1))
		for b.Loop() {
			require.NoError(b, g.Enter(b.Context(), "r", 1))
		}
	}
	b.Run("redis", func(b *testing.B) {
		marks, err := redisfence.New(redistest.Start(b).Client())
		require.NoError(b, err)
		check(b, marks)
	})
	eachDriver(b, func(b *testing.B, d sqlfence.Dialect, db *sql.DB) {
		fence, err := sqlfence.New(d)
		require.NoError(b, err)
		require.NoError(b, fence.Create(b.Context(), db))
		check(b, fence.Marks(db))
	})
}

// querier returns one of the wrappers, or for "conn" a connection, on which Update sends nothing but its statement.
func querier(b *testing.B, name string, db *sql.DB) sqlfence.Querier {
	if name != "conn" {
		return wrappers[name](db)
	}
	conn, err := db.Conn(b.Context())
	require.NoError(b, err)
	b.Cleanup(func() { require.NoError(b, conn.Close()) })
	return conn
}

func BenchmarkUpdate(b *testing.B) {
	eachDriver(b, func(b *testing.B, d sqlfence.Dialect, db *sql.DB) {
		for _, name := range []string{"conn", "pool", "embedding"} {
			b.Run(name, func(b *testing.B) {
				rows := sqlfence.Rows{Dialect: d, Table: fmt.Sprint("stock_", names.Add(1)), ID: "id", Token: "token"}
				for _, statement := range []string{"CREATE TABLE %s (id INT PRIMARY KEY, pairs INT, token BIGINT)", "INSERT INTO %s VALUES (1, 0, 0)"} {
					_, err := db.ExecContext(b.Context(), fmt.Sprintf(statement, rows.Table))
					require.NoError(b, err)
				}
				q := querier(b, name, db)
				for b.Loop() {
					require.NoError(b, rows.Update(b.Context(), q, 1, 1, "pairs = pairs + 1"))
				}
			})
		}
	})
}
