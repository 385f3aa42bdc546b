//go:build unix

package sqltest

import (
	"context"
	"database/sql"
	"errors"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/alicebob/miniredis/v2"
	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/fencing"
	"github.com/holdfast-go/holdfast/fencing/httpfence"
	"github.com/holdfast-go/holdfast/fencing/sqlfence"
	"github.com/holdfast-go/holdfast/internal/memredis"
	"github.com/holdfast-go/holdfast/internal/redistest"
)

// lockerOn returns the Locker of one more process. Its TTL is so long that no renewal tells it of a lost lock.
func lockerOn(t *testing.T, locks *miniredis.Miniredis) *holdfast.Locker {
	client := redis.NewClient(&redis.Options{
		Addr: "127.0.0.1:1", Protocol: 2, DisableIdentity: true,
		Dialer: func(context.Context, string, string) (net.Conn, error) { return locks.Dial() },
	})
	t.Cleanup(func() { _ = client.Close() })
	locker, err := holdfast.New(client, holdfast.WithTTL(time.Hour), holdfast.WithLogger(slog.New(slog.DiscardHandler)))
	require.NoError(t, err)
	t.Cleanup(func() { _ = locker.Close() })
	return locker
}

// overtake starts late, which must get the lock and then block until resume is called. Meanwhile the lock is
// deleted, unknown to its holder, and newer writes. The late write must then be refused.
func overtake(t *testing.T, locks *miniredis.Miniredis, late, newer func() error, resume func()) {
	t.Helper()
	result := make(chan error, 1)
	go func() { result <- late() }() // ends after resume
	redistest.Eventually(t, time.Minute, "the first holder has the lock", func() bool { return locks.Del("stock:shoe") })
	err := newer()
	resume()
	require.ErrorIs(t, <-result, fencing.ErrStale)
	require.NoError(t, err)
}

// inProcess sends requests to a handler without a socket.
type inProcess struct{ http.Handler }

func (p inProcess) RoundTrip(request *http.Request) (*http.Response, error) {
	reply := httptest.NewRecorder()
	p.ServeHTTP(reply, request)
	return reply.Result(), nil
}

// orderAfterRestart orders one pair from a stockService that has just started.
func orderAfterRestart(ctx context.Context, db *sql.DB, fence *sqlfence.Fence) error {
	enter := func(http.ResponseWriter, *http.Request) {}
	order := func(w http.ResponseWriter, r *http.Request) {
		_, err := db.ExecContext(r.Context(), "UPDATE stock SET pairs = pairs - 1")
		if err != nil {
			http.Error(w, err.Error(), http.StatusInternalServerError)
		}
	}
	service, err := stockService(db, fence, http.HandlerFunc(enter), http.HandlerFunc(order))
	if err != nil {
		return err
	}
	client := &http.Client{Transport: &httpfence.Transport{Base: inProcess{service}}}
	return errors.Join(post(ctx, client, "/stock/shoe/enter"), post(ctx, client, "/stock/shoe/order"))
}

// Each hour of a day on virtual time, a holder is overtaken while it waits for a connection to the database. At noon
// Redis is down, and comes back without its data. Only the writes of rightful holders take effect.
func TestDocsForADay(t *testing.T) {
	type process struct {
		locker *holdfast.Locker
		db     *sql.DB
		fence  *sqlfence.Fence
	}
	for name, c := range map[string]struct {
		write func(ctx context.Context, p process, want int) error // after it, query returns want
		query string
	}{
		"sell": {func(ctx context.Context, p process, _ int) error {
			return sell(ctx, p.locker, p.db, p.fence)
		}, "SELECT pairs FROM stock"},
		"setPrice": {func(ctx context.Context, p process, cents int) error {
			return p.locker.Do(ctx, "stock:shoe", func(ctx context.Context) error { return setPrice(ctx, p.db, 7, cents) }, holdfast.WithFencing())
		}, "SELECT cents FROM prices"},
		"stockService": {func(ctx context.Context, p process, _ int) error {
			return p.locker.Do(ctx, "stock:shoe", func(ctx context.Context) error { return orderAfterRestart(ctx, p.db, p.fence) }, holdfast.WithFencing())
		}, "SELECT pairs FROM stock"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				ctx, locks, file := t.Context(), memredis.NewMiniredis(t), filepath.Join(t.TempDir(), "shop.db")
				db, fence := createShop(t, file)
				fast, slow := process{lockerOn(t, locks), db, fence}, process{lockerOn(t, locks), openShop(t, file), fence}
				slow.db.SetMaxOpenConns(1)
				want := pairsInStock
				check := func(when string) {
					var got int
					require.NoError(t, db.QueryRowContext(ctx, c.query).Scan(&got))
					require.Equal(t, want, got, when)
				}

				for hour := range 24 {
					if hour == 12 {
						locks.SetError("LOADING Redis is loading the dataset in memory")
						result := make(chan error, 1)
						go func() { result <- c.write(ctx, fast, want-1) }() // ends after the outage
						time.Sleep(time.Minute)
						check("in the outage")
						locks.FlushAll()
						locks.SetError("")
						require.NoError(t, <-result, "tokens keep growing after a loss of data")
						want--
					}
					conn, err := slow.db.Conn(ctx)
					require.NoError(t, err)
					want--
					overtake(t, locks,
						func() error { return c.write(ctx, slow, 0) },
						func() error { return c.write(ctx, fast, want) },
						func() { _ = conn.Close() })
					check("after a late write")
					time.Sleep(time.Hour)
				}
			})
		})
	}
}
