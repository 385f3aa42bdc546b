//go:build unix

package sqltest

import (
	"context"
	"database/sql"
	"encoding/json"
	"errors"
	"io"
	"log/slog"
	"net/http"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast/fencing"
	"github.com/holdfast-go/holdfast/fencing/httpfence"
	"github.com/holdfast-go/holdfast/fencing/sqlfence"
)

// The README of httpfence shows newReplica and setStock.

func newReplica(ctx context.Context, db *sql.DB) (http.Handler, error) {
	fence, err := sqlfence.New(sqlfence.PostgreSQL)
	if err != nil {
		return nil, err
	}
	if err := fence.Create(ctx, db); err != nil {
		return nil, err
	}
	// All replicas keep their high-water marks in the database, and check it for each request.
	gate, err := fencing.NewGate(fencing.WithMarks(fence.Marks(db)))
	if err != nil {
		return nil, err
	}
	guard := httpfence.Middleware(gate, func(r *http.Request) (string, bool) {
		return r.PathValue("sku"), true
	})

	mux := http.NewServeMux()
	// This route changes no data. A new holder calls it before it reads.
	mux.Handle("POST /stock/{sku}/enter", guard(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {})))
	mux.Handle("PUT /stock/{sku}", guard(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		var pairs int
		err := json.NewDecoder(r.Body).Decode(&pairs)
		if err != nil && r.Context().Err() == nil {
			http.Error(w, err.Error(), http.StatusBadRequest)
			return
		}
		if err == nil {
			err = setStock(r.Context(), db, fence, r.PathValue("sku"), pairs)
		}
		switch {
		case err == nil:
			w.WriteHeader(http.StatusNoContent)
		case errors.Is(err, fencing.ErrStale), r.Context().Err() != nil:
			w.WriteHeader(http.StatusConflict) // A newer holder has arrived, or the client has hung up.
		default:
			slog.ErrorContext(r.Context(), "set the stock", "error", err)
			w.WriteHeader(http.StatusInternalServerError)
		}
	})))
	return mux, nil
}

func setStock(ctx context.Context, db *sql.DB, fence *sqlfence.Fence, sku string, pairs int) error {
	tx, err := db.BeginTx(ctx, nil)
	if err != nil {
		return err
	}
	defer tx.Rollback() // does nothing after Commit

	// A newer holder may have reached another replica since the middleware's check, so check again.
	claim, _ := fencing.ClaimFrom(ctx)
	if err := fence.Raise(ctx, tx, sku, claim.Token, fencing.By(claim.Owner)); err != nil {
		return err
	}
	if _, err := tx.ExecContext(ctx, "UPDATE stock SET pairs = $1 WHERE item = $2", pairs, sku); err != nil {
		return err
	}
	return tx.Commit()
}

// replica is a client of one process of the service.
type replica struct {
	*env
	client *http.Client
}

// twoReplicas starts two replicas that share only the database, in which ten pairs are in stock.
func (e *env) twoReplicas() (first, second replica) {
	schema := "replicas" + e.suffix
	e.exec("CREATE SCHEMA " + schema)
	e.exec("CREATE TABLE " + schema + ".stock AS SELECT 'shoe' AS item, 10 AS pairs")
	start := func() replica {
		own := &env{T: e.T, server: e.server, db: open(e.T, e.with(" search_path="+schema))}
		handler, err := newReplica(e.Context(), own.db)
		require.NoError(e, err)
		return replica{own, &http.Client{Transport: &httpfence.Transport{Base: inProcess{handler}}}}
	}
	return start(), start()
}

func (r replica) enter(holder context.Context) {
	require.NoError(r, post(holder, r.client, "/stock/shoe/enter"))
}

// put sets the stock. It returns the status, and the result of [httpfence.ErrorOf].
func (r replica) put(holder context.Context, body io.Reader) (int, error) {
	request, err := http.NewRequestWithContext(holder, http.MethodPut, "/stock/shoe", body)
	require.NoError(r, err)
	request.ContentLength = -1 // The middleware leaves such a body to the handler.
	response, err := r.client.Do(request)
	require.NoError(r, err)
	defer response.Body.Close()
	return response.StatusCode, httpfence.ErrorOf(response)
}

// pausedBody calls pause when the handler reads it.
type pausedBody struct{ pause func() }

func (b pausedBody) Read([]byte) (int, error) {
	b.pause()
	return 0, io.EOF
}

// A former holder writes nothing through a replica that has never seen the newer holder.
func TestDocsReplicas(t *testing.T) {
	t.Parallel()
	holders := func(e *env) (older, newer context.Context) {
		ctx := e.bounded()
		return fencing.WithClaim(ctx, fencing.Claim{Token: 33, Owner: "a"}), fencing.WithClaim(ctx, fencing.Claim{Token: 34, Owner: "b"})
	}

	run(t, "late request", postgres, func(e *env) {
		first, second := e.twoReplicas()
		older, newer := holders(e)
		first.enter(older)
		second.enter(newer)
		status, err := second.put(newer, strings.NewReader("3"))
		require.NoError(e, err)
		require.Equal(e, http.StatusNoContent, status)

		_, err = first.put(older, strings.NewReader("9"))
		require.ErrorIs(e, err, fencing.ErrStale)
		require.EqualValues(e, 3, second.int("SELECT pairs FROM stock"))
	})

	// The newer holder only enters, which proves that the middleware and the handler use the same high-water mark.
	run(t, "paused between the middleware and the write", postgres, func(e *env) {
		first, second := e.twoReplicas()
		older, newer := holders(e)
		status, err := first.put(older, io.MultiReader(pausedBody{func() { second.enter(newer) }}, strings.NewReader("9")))
		require.NoError(e, err, "the middleware has accepted the token")
		require.Equal(e, http.StatusConflict, status)
		require.EqualValues(e, 10, second.int("SELECT pairs FROM stock"))
	})
}
