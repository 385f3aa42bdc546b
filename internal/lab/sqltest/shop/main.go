// Command shop serves the README's handler, for a test in which clients hang up. Its arguments are the address of a Redis
// and the connection string of a PostgreSQL database. It prints its own address, and exits when its input is closed.
package main

import (
	"context"
	"database/sql"
	"fmt"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"os"
	"time"

	_ "github.com/jackc/pgx/v5/stdlib"
	"github.com/redis/go-redis/v9"

	"github.com/holdfast-go/holdfast"
)

var (
	locker *holdfast.Locker
	db     *sql.DB
)

func main() {
	if err := serve(os.Args[1], os.Args[2]); err != nil {
		log.Fatal(err)
	}
}

func serve(redisAddr, dsn string) (err error) {
	db, err = sql.Open("pgx", dsn)
	if err != nil {
		return err
	}
	defer db.Close()
	db.SetMaxIdleConns(16)
	client := redis.NewClient(&redis.Options{Addr: redisAddr})
	defer client.Close()
	locker, err = holdfast.New(client, holdfast.WithPrefix("lock:"))
	if err != nil {
		return err
	}
	defer locker.Close()

	routes := http.NewServeMux()
	routes.HandleFunc("POST /orders/{id}", shipOrder)
	web := httptest.NewServer(routes)
	defer web.Close() // It waits for the handlers.
	fmt.Println(web.URL)
	_, err = io.Copy(io.Discard, os.Stdin)
	return err
}

func shipOrder(w http.ResponseWriter, r *http.Request) {
	lock, err := locker.Acquire(r.Context(), "order:"+r.PathValue("id"),
		holdfast.WithWait(10*time.Second), // wait this long for the lock
		holdfast.WithMaxHold(time.Minute), // cancel work that is stuck
	)
	if err != nil {
		http.Error(w, "try again", http.StatusServiceUnavailable)
		return
	}
	defer lock.Release()

	// The lock's context is canceled if the lock is lost, but not if the client hangs up.
	if err := ship(lock.Context(), r.PathValue("id")); err != nil {
		http.Error(w, "failed", http.StatusInternalServerError)
	}
}

// ship adds a parcel to an order, and counts it there. Of two calls at once, only one is counted.
func ship(ctx context.Context, order string) error {
	tx, err := db.BeginTx(ctx, nil)
	if err != nil {
		return err
	}
	defer tx.Rollback() //nolint:errcheck // It fails after Commit.

	var parcels int
	if err := tx.QueryRowContext(ctx, "SELECT parcels FROM orders WHERE id = $1", order).Scan(&parcels); err != nil {
		return err
	}
	if _, err := tx.ExecContext(ctx, "UPDATE orders SET parcels = $2 WHERE id = $1", order, parcels+1); err != nil {
		return err
	}
	if _, err := tx.ExecContext(ctx, "INSERT INTO parcels (order_id) VALUES ($1)", order); err != nil {
		return err
	}
	return tx.Commit()
}
