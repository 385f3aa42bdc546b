package sqlfence_test

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"errors"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast/fencing/sqlfence"
)

// lossyDriver is like lib/pq on a network that loses replies. It is its own connector and connection.
type lossyDriver struct {
	lostProbes      map[int]bool // The replies to these attempts of a SELECT are lost, and so is that to the first UPDATE.
	probes, updates int
}

func (d *lossyDriver) Connect(context.Context) (driver.Conn, error) { return d, nil }
func (d *lossyDriver) Driver() driver.Driver                        { return d }
func (d *lossyDriver) Open(string) (driver.Conn, error)             { return d, nil }
func (*lossyDriver) Prepare(string) (driver.Stmt, error)            { return nil, errors.ErrUnsupported }
func (*lossyDriver) Begin() (driver.Tx, error)                      { return nil, errors.ErrUnsupported }
func (*lossyDriver) Close() error                                   { return nil }

func (d *lossyDriver) ExecContext(_ context.Context, query string, _ []driver.NamedValue) (driver.Result, error) {
	var lost bool
	if strings.HasPrefix(query, "UPDATE") {
		d.updates++
		lost = d.updates == 1
	} else {
		d.probes++
		lost = d.lostProbes[d.probes]
	}
	if lost {
		return nil, driver.ErrBadConn
	}
	return driver.RowsAffected(1), nil
}

// convertingPool converts the arguments itself, as a logger does.
type convertingPool struct{ *sql.DB }

func (p convertingPool) ExecContext(ctx context.Context, query string, args ...any) (sql.Result, error) {
	for _, arg := range args {
		if _, err := driver.DefaultParameterConverter.ConvertValue(arg); err != nil {
			return nil, err
		}
	}
	return p.DB.ExecContext(ctx, query, args...)
}

func TestWrapperDoesNotResendAfterLostProbes(t *testing.T) {
	rows := sqlfence.Rows{Dialect: sqlfence.PostgreSQL, Table: "items", ID: "id", Token: "token"}
	for _, lost := range []map[int]bool{{}, {1: true}, {2: true}, {3: true}, {1: true, 3: true}, {1: true, 2: true, 4: true, 5: true}} {
		for _, wrap := range []func(*sql.DB) sqlfence.Querier{
			func(db *sql.DB) sqlfence.Querier { return struct{ *sql.DB }{db} },
			func(db *sql.DB) sqlfence.Querier { return convertingPool{db} },
		} {
			d := &lossyDriver{lostProbes: lost}
			db := sql.OpenDB(d)
			q := wrap(db)
			require.Error(t, rows.Update(t.Context(), q, 1, 5, "stock = stock - 1"), "%T, %v", q, lost)
			require.Equal(t, 1, d.updates, "%T, %v", q, lost)
			require.NoError(t, rows.Update(t.Context(), q, 1, 5, "stock = stock - 1"), "%T, %v", q, lost)
			require.NoError(t, db.Close())
		}
	}
}
