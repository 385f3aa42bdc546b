package sqlfence_test

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast/fencing/sqlfence"
)

// lossyDriver is like lib/pq on a network that loses replies. It is its own connector and connection.
type lossyDriver struct {
	lostProbes      map[int]bool // The replies to these attempts of a SELECT are lost, and so is that to the first UPDATE.
	countsNoRows    bool         // It reports one row for each statement, as a mock may.
	probes, updates int
}

func (d *lossyDriver) Connect(context.Context) (driver.Conn, error) { return d, nil }
func (d *lossyDriver) Driver() driver.Driver                        { return d }
func (d *lossyDriver) Open(string) (driver.Conn, error)             { return d, nil }
func (*lossyDriver) Prepare(string) (driver.Stmt, error)            { return nil, errors.ErrUnsupported }
func (*lossyDriver) Begin() (driver.Tx, error)                      { return nil, errors.ErrUnsupported }
func (*lossyDriver) Close() error                                   { return nil }

func (d *lossyDriver) ExecContext(_ context.Context, query string, args []driver.NamedValue) (driver.Result, error) {
	var lost bool
	rows := int64(1)
	if strings.HasPrefix(query, "UPDATE") {
		d.updates++
		lost = d.updates == 1
	} else {
		d.probes++
		lost = d.lostProbes[d.probes]
		if !d.countsNoRows {
			rows += args[0].Value.(int64)
		}
	}
	if lost {
		return nil, driver.ErrBadConn
	}
	return driver.RowsAffected(rows), nil
}

// convertingPool converts the arguments itself, as a logger does: so many times before the statement, and after it.
type convertingPool struct {
	*sql.DB
	before, after int
}

func (p convertingPool) ExecContext(ctx context.Context, query string, args ...any) (sql.Result, error) {
	convert := func(times int) {
		for _, arg := range slices.Repeat(args, times) {
			_, _ = driver.DefaultParameterConverter.ConvertValue(arg)
		}
	}
	convert(p.before)
	defer convert(p.after)
	return p.DB.ExecContext(ctx, query, args...)
}

// sellTwice loses the reply to the first of two updates through a wrapper.
func sellTwice(t *testing.T, d *lossyDriver, before, after int) {
	t.Helper()
	rows := sqlfence.Rows{Dialect: sqlfence.PostgreSQL, Table: "items", ID: "id", Token: "token"}
	q := convertingPool{sql.OpenDB(d), before, after}
	name := fmt.Sprintf("%d before, %d after, lost probes %v", before, after, d.lostProbes)
	require.Error(t, rows.Update(t.Context(), q, 1, 5, "stock = stock - 1"), name)
	require.Equal(t, 1, d.updates, name)
	require.NoError(t, rows.Update(t.Context(), q, 1, 5, "stock = stock - 1"), name)
	require.NoError(t, q.Close())
}

// stalledDriver is like pgx on a database that stalls: its ping hides why it has failed.
type stalledDriver struct{ lossyDriver }

func (d *stalledDriver) Connect(context.Context) (driver.Conn, error) { return d, nil }

func (*stalledDriver) Ping(ctx context.Context) error {
	<-ctx.Done()
	return driver.ErrBadConn
}

func TestUpdateReportsATimeoutOfItsPing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := sql.OpenDB(new(stalledDriver))
		defer db.Close()
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		rows := sqlfence.Rows{Dialect: sqlfence.PostgreSQL, Table: "items", ID: "id", Token: "token"}
		require.ErrorIs(t, rows.Update(ctx, db, 1, 5, "stock = stock - 1"), context.DeadlineExceeded)
	})
}

func TestWrapperDoesNotResendAfterLostProbes(t *testing.T) {
	for _, lost := range []map[int]bool{{}, {1: true}, {2: true}, {3: true}, {1: true, 3: true}, {1: true, 2: true, 4: true, 5: true}} {
		for before := range 3 {
			for after := range 3 {
				sellTwice(t, &lossyDriver{lostProbes: lost}, before, after)
			}
			sellTwice(t, &lossyDriver{lostProbes: lost, countsNoRows: true}, before, 0)
		}
	}
}

func TestProbesOfAWrapper(t *testing.T) {
	for _, c := range []struct{ before, after, probes int }{{0, 0, 1}, {0, 1, 1}, {1, 0, 3}, {1, 1, 3}} {
		d := new(lossyDriver)
		sellTwice(t, d, c.before, c.after)
		require.Equal(t, 2*c.probes, d.probes, "%+v", c)
	}
}
