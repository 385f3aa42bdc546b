//go:build unix

package sqltest

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/fencing"
	"github.com/holdfast-go/holdfast/fencing/httpfence"
	"github.com/holdfast-go/holdfast/fencing/sqlfence"
	"github.com/holdfast-go/holdfast/holdfasttest"
)

// The manual shows these functions, or describes them; the tests below and docs_day_test.go run them.

// sell sells one shoe, under the lock and in one transaction.
func sell(ctx context.Context, locker *holdfast.Locker, db *sql.DB, fence *sqlfence.Fence) error {
	return locker.Do(ctx, "stock:shoe", func(ctx context.Context) error {
		claim, _ := fencing.ClaimFrom(ctx) // the token of this grant, and its owner

		tx, err := db.BeginTx(ctx, nil)
		if err != nil {
			return err
		}
		defer tx.Rollback() // does nothing after Commit

		// First of all, before any read: from here on older holders are refused.
		err = fence.Raise(ctx, tx, "stock:shoe", claim.Token, fencing.By(claim.Owner))
		if err != nil {
			return err // fencing.ErrStale: a newer holder has been here
		}
		_, err = tx.ExecContext(ctx, "UPDATE stock SET pairs = pairs - 1 WHERE item = 'shoe'")
		if err != nil {
			return err
		}
		return tx.Commit()
	}, holdfast.WithFencing())
}

// sellPgx is sell for pgx.
func sellPgx(ctx context.Context, locker *holdfast.Locker, pool *pgxpool.Pool, fence *sqlfence.Fence) error {
	return locker.Do(ctx, "stock:shoe", func(ctx context.Context) error {
		claim, _ := fencing.ClaimFrom(ctx)
		return pgx.BeginFunc(ctx, pool, func(tx pgx.Tx) error {
			err := sqlfence.RaisePgx(ctx, fence, tx, "stock:shoe", claim.Token, fencing.By(claim.Owner))
			if err != nil {
				return err
			}
			_, err = tx.Exec(ctx, "UPDATE stock SET pairs = pairs - 1 WHERE item = 'shoe'")
			return err
		})
	}, holdfast.WithFencing())
}

// setPrice writes one row, if no newer holder has written it.
func setPrice(ctx context.Context, db *sql.DB, item, cents int) error {
	token, _ := fencing.FromContext(ctx)
	prices := sqlfence.Rows{Dialect: sqlfence.SQLite, Table: "prices", ID: "item", Token: "fence"}
	return prices.Update(ctx, db, item, token, "cents = ?", cents)
}

// stockService serves orders, and refuses those of whoever has lost the lock.
func stockService(db *sql.DB, fence *sqlfence.Fence, enter, order http.Handler) (http.Handler, error) {
	gate, err := fencing.NewGate(fencing.WithMarks(fence.Marks(db))) // a restart forgets nothing
	if err != nil {
		return nil, err
	}
	guard := httpfence.Middleware(gate, func(r *http.Request) (string, bool) {
		return r.PathValue("item"), true // the resource: the same for all routes that change it
	})
	mux := http.NewServeMux()
	mux.Handle("POST /stock/{item}/enter", guard(enter)) // changes nothing: a new holder calls it before it reads
	mux.Handle("POST /stock/{item}/order", guard(order))
	return mux, nil
}

// post sends a request of a holder. client has the Transport &httpfence.Transport{}, and ctx comes from the lock.
func post(ctx context.Context, client *http.Client, url string) error {
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, url, nil)
	if err != nil {
		return err
	}
	response, err := client.Do(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	if err := httpfence.ErrorOf(response); err != nil {
		return err // fencing.ErrStale: the service has refused the token
	}
	if response.StatusCode >= 300 {
		return fmt.Errorf("POST %s: %s", url, response.Status)
	}
	return nil
}

const pairsInStock = 100

// openShop opens a database as the manual says.
func openShop(t *testing.T, file string) *sql.DB {
	db, err := sql.Open("sqlite", "file:"+file+"?_txlock=immediate&_pragma=busy_timeout(5000)")
	require.NoError(t, err)
	t.Cleanup(func() { _ = db.Close() })
	return db
}

// createShop opens a new database, and creates its tables.
func createShop(t *testing.T, file string) (*sql.DB, *sqlfence.Fence) {
	ctx, db := t.Context(), openShop(t, file)
	fence, err := sqlfence.New(sqlfence.SQLite)
	require.NoError(t, err)
	require.NoError(t, fence.Create(ctx, db))
	for _, text := range []string{
		"CREATE TABLE stock (item TEXT, pairs INTEGER)", fmt.Sprintf("INSERT INTO stock VALUES ('shoe', %d)", pairsInStock),
		"CREATE TABLE prices (item INTEGER PRIMARY KEY, cents INTEGER, fence BIGINT)", "INSERT INTO prices (item) VALUES (7)",
	} {
		_, err := db.ExecContext(ctx, text)
		require.NoError(t, err)
	}
	return db, fence
}

func TestDocsRow(t *testing.T) {
	db, _ := createShop(t, filepath.Join(t.TempDir(), "shop.db"))
	require.NoError(t, setPrice(fencing.NewContext(t.Context(), 2), db, 7, 999))
	require.ErrorIs(t, setPrice(fencing.NewContext(t.Context(), 1), db, 7, 1), fencing.ErrStale)
	require.ErrorIs(t, setPrice(t.Context(), db, 7, 1), fencing.ErrNoToken)
}

func TestDocsService(t *testing.T) {
	db, fence := createShop(t, filepath.Join(t.TempDir(), "shop.db"))
	locker, _ := holdfasttest.New(holdfast.WithFencing())
	defer locker.Close()
	done := http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusNoContent) })
	service, err := stockService(db, fence, done, done)
	require.NoError(t, err)
	server := httptest.NewServer(service)
	defer server.Close()
	client := &http.Client{Transport: &httpfence.Transport{}}
	defer client.CloseIdleConnections()
	require.NoError(t, locker.Do(t.Context(), "stock:shoe", func(ctx context.Context) error {
		return errors.Join(post(ctx, client, server.URL+"/stock/shoe/enter"), post(ctx, client, server.URL+"/stock/shoe/order"))
	}))
	require.NoError(t, post(fencing.NewContext(t.Context(), 7), client, server.URL+"/stock/sock/enter"))
	require.ErrorIs(t, post(fencing.NewContext(t.Context(), 6), client, server.URL+"/stock/sock/order"), fencing.ErrStale)
	require.ErrorIs(t, post(t.Context(), client, server.URL+"/stock/shoe/order"), fencing.ErrNoToken)
	require.ErrorContains(t, post(t.Context(), client, server.URL+"/else"), "404")
}
