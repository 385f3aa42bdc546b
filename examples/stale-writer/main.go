//go:build unix

// Command stale-writer shows what a lock alone cannot stop, and what fencing tokens do about
// it. Two processes sell from an inventory in SQLite that holds one item. The first takes the
// lock, reads the stock, asks once more whether it still has the lock, and is stopped by the
// system (SIGSTOP) before it writes. Its lease ends. The second takes the lock and sells the
// item. Then the first goes on, and writes. With fencing tokens the database refuses that;
// without them the item is sold twice.
//
// DATABASE_URL, such as postgres://user:password@localhost/shop, puts the inventory into
// PostgreSQL, where the tables "inventory" and "fencing_*" are then made; REDIS_URL names a
// Redis in place of the embedded one. It exits with 1 if a step does not go as told.
package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/holdfast-go/holdfast"
)

// ttl is the lease. It is short, so that the program is; services use 10 to 60 s.
const ttl = time.Second

// workerVariable has the name of a worker, in its process.
const workerVariable = "STALE_WRITER"

func main() {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	if err := run(ctx); err != nil {
		fmt.Fprintln(os.Stderr, "stale-writer:", err)
		os.Exit(1)
	}
}

// run runs a worker, or the whole story.
func run(ctx context.Context) error {
	if name := os.Getenv(workerVariable); name != "" {
		err := holdfast.ErrLost
		for errors.Is(err, holdfast.ErrLost) { // on a busy machine the lease may end before the last check
			err = sell(ctx, name, os.Getenv("TOKENS") == "with")
		}
		if err != nil {
			return fmt.Errorf("%s: %w", name, err)
		}
		fmt.Println("done")
		return nil
	}
	st, err := newStage()
	if err != nil {
		return err
	}
	defer st.close()
	dir, err := os.MkdirTemp("", "stale-writer")
	if err != nil {
		return err
	}
	defer func() { _ = os.RemoveAll(dir) }()
	shop, err := openShop(os.Getenv("DATABASE_URL"), filepath.Join(dir, "shop.db"))
	if err != nil {
		return err
	}
	defer func() { _ = shop.db.Close() }()
	for _, fenced := range []bool{true, false} {
		if err := shop.reset(ctx); err != nil {
			return err
		}
		if err := scene(ctx, st, shop, fenced); err != nil {
			return err
		}
	}
	return nil
}

// scene is the whole story, with tokens or without.
func scene(ctx context.Context, st *stage, shop *shop, fenced bool) error {
	how := map[bool]string{true: "with", false: "without"}[fenced]
	st.say("--- %s fencing tokens, one item in stock", how)
	if err := st.overtake(ctx, "write", "TOKENS="+how, "SHOP_FILE="+shop.file); err != nil {
		return err
	}
	stock, err := shop.stock(ctx)
	if err != nil {
		return err
	}
	return st.checkStock(stock, fenced)
}
