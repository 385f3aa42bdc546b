//go:build unix

package sqltest

import (
	"context"
	"database/sql"
	"slices"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast/fencing"
	"github.com/holdfast-go/holdfast/fencing/sqlfence"
)

// rewriter is a pgx.QueryRewriter of a user's own. It redirects an update to row 3.
type rewriter struct{}

func (*rewriter) RewriteQuery(_ context.Context, _ *pgx.Conn, query string, _ []any) (string, []any, error) {
	return query, []any{1, 19, 3}, nil
}

type updateFunc func(rows sqlfence.Rows, token fencing.Token, set string, args ...any) error

// testArguments checks that update either sets a = 1 and b = 2 in row 7 under its fence, or refuses its arguments.
func testArguments(e *env, update updateFunc) {
	const pg, my, lite = sqlfence.PostgreSQL, sqlfence.MySQL, sqlfence.SQLite
	type dialects = []sqlfence.Dialect
	all := dialects{pg, my, lite}
	named := pgx.NamedArgs{"a": 1, "b": 19, "c": 3}
	a, b := sql.Named("a", 1), sql.Named("b", 2)
	cases := []struct {
		in      dialects
		set     string
		args    []any
		refusal string
	}{
		{dialects{pg}, "a = @a, b = @b, c = @c", []any{named}, "rewrites the statement"},
		{dialects{pg}, "a = @a, b = @b, c = @c", []any{pgx.StrictNamedArgs(named)}, "rewrites the statement"},
		{dialects{pg}, "a = @a, b = @b, c = @c + $1", []any{&named}, "rewrites the statement"},
		{dialects{pg}, "a = @a, b = @b, c = @c + $1", []any{sql.Named("all", named)}, "rewrites the statement"},
		{dialects{pg}, "a = @a, b = @b, c = @c + $2", []any{pgx.QueryExecModeExec, named}, "rewrites the statement"},
		{dialects{pg}, "a = $1", []any{&rewriter{}}, "rewrites the statement"},
		{dialects{pg}, "a = $1", []any{pgx.QueryExecModeSimpleProtocol, 1}, "takes 1 arguments, not 2"},
		{dialects{pg}, "a = $1", []any{pgx.QueryResultFormats{0}, 1}, "takes 1 arguments, not 2"},
		{dialects{pg, my}, "a = @a, b = @b", []any{a, b}, "takes 0 arguments, not 2"},
		{dialects{lite}, "a = :a", []any{a, sql.Named("b", 19)}, "takes 1 arguments, not 2"},
		{dialects{lite}, "a = :a, b = ?", []any{a}, "takes 2 arguments, not 1"},
		{all, e.sql("a = ?"), []any{1, 19}, "takes 1 arguments, not 2"},
		{all, e.sql("a = ?, b = ?"), []any{1}, "takes 2 arguments, not 1"},
		{all, "", []any{19}, "takes 0 arguments, not 1"},
		{all, "a = 1;", nil, `contains ";"`},
		{all, "a = 1 /* all rows", nil, `contains "/*"`},

		{all, e.sql("a = ?, b = ?, c = ?"), []any{1, 2, nil}, ""},
		{all, e.sql("a = ?, b = ?") + ", c = length('it''s; ? $3 /*') /* ; ? $3 */ -- ; ? $3", []any{1, 2}, ""},
		{dialects{pg}, `b = $2::int, a = $1, c = length(E'\'$3;' || $q$ $3; $q$ || ('{}'::jsonb ? 'k')::text)`, []any{1, 2}, ""},
		{dialects{my}, `a = ?, b = ?, c = length('\'?;' "\"?;") # ?;`, []any{1, 2}, ""},
		{dialects{lite}, "a = @a, b = :b, c = :b", []any{b, a}, ""},
		{dialects{lite}, `b = ?2, a = ?1, c = length('\') + length('?')`, []any{1, 2}, ""},
		{dialects{lite}, "a = $1, b = $3", []any{1, 19, 2}, ""},
	}
	table := e.create("things", "id BIGINT PRIMARY KEY, a BIGINT, b BIGINT, c BIGINT, token BIGINT")
	rows := sqlfence.Rows{Dialect: e.dialect, Table: table, ID: "id", Token: "token"}
	untouched := func() int64 {
		return e.int("SELECT count(*) FROM " + table + " WHERE a = 0 AND b = 0 AND token = CASE id WHEN 7 THEN 1000 ELSE 0 END")
	}
	for _, c := range cases {
		if !slices.Contains(c.in, e.dialect) {
			continue
		}
		e.exec("DELETE FROM " + table)
		e.exec("INSERT INTO " + table + " VALUES (3, 0, 0, 0, 0), (7, 0, 0, 0, 1000), (500, 0, 0, 0, 0)")
		stale := update(rows, 500, c.set, c.args...)
		assert.EqualValues(e, 3, untouched(), "%s with a stale token", c.set)
		current := update(rows, 1001, c.set, c.args...)
		if c.refusal != "" {
			assert.ErrorContains(e, stale, c.refusal, c.set)
			assert.ErrorContains(e, current, c.refusal, c.set)
			assert.EqualValues(e, 3, untouched(), c.set)
			continue
		}
		assert.ErrorIs(e, stale, fencing.ErrStale, c.set)
		require.NoError(e, current, c.set)
		assert.EqualValues(e, 2, untouched(), c.set)
		assert.EqualValues(e, 1, e.int("SELECT count(*) FROM "+table+" WHERE id = 7 AND a = 1 AND b = 2 AND token = 1001"), c.set)
	}
}

func TestArgumentsOfUpdate(t *testing.T) {
	check := func(e *env) {
		testArguments(e, func(rows sqlfence.Rows, token fencing.Token, set string, args ...any) error {
			return rows.Update(e.Context(), e.db, 7, token, set, args...)
		})
	}
	each(t, check)
	run(t, "mariadb multiple statements", mariadb.with("&multiStatements=true&interpolateParams=true"), check)
}

func TestArgumentsOfUpdatePgx(t *testing.T) {
	t.Parallel()
	for _, mode := range []string{"cache_statement", "cache_describe", "describe_exec", "exec", "simple_protocol"} {
		run(t, mode, postgres, func(e *env) {
			pool := e.pool(" default_query_exec_mode=" + mode)
			testArguments(e, func(rows sqlfence.Rows, token fencing.Token, set string, args ...any) error {
				return sqlfence.UpdatePgx(e.Context(), rows, pool, 7, token, set, args...)
			})
		})
	}
}
