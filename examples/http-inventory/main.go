//go:build unix

// Command http-inventory shows fencing tokens between services. One process keeps the
// inventory, with one item, and serves it by HTTP; two workers sell from it. The first takes
// the lock, reads the stock, asks once more whether it still has the lock, and is stopped by
// the system (SIGSTOP) before it sends its order. Its lease ends. The second takes the lock and
// sells the item. Then the first goes on, and orders. With the middleware of httpfence in front
// of it the service answers 409; without it the item is sold twice.
//
// REDIS_URL names a Redis in place of the embedded one. It exits with 1 if a step does not go
// as told.
package main

import (
	"context"
	"fmt"
	"net/http/httptest"
	"os"
	"time"
)

// ttl is the lease. It is short, so that the program is; services use 10 to 60 s.
var ttl = time.Second

// workerVariable has the name of a worker, in its process.
const workerVariable = "HTTP_INVENTORY"

func main() {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	if err := run(ctx); err != nil {
		fmt.Fprintln(os.Stderr, "http-inventory:", err)
		os.Exit(1)
	}
}

// run runs a worker, or the whole story.
func run(ctx context.Context) error {
	if name := os.Getenv(workerVariable); name != "" {
		return work(ctx, name)
	}
	st, err := newStage()
	if err != nil {
		return err
	}
	defer st.close()
	for _, fenced := range []bool{true, false} {
		if err := scene(ctx, st, fenced); err != nil {
			return err
		}
	}
	return nil
}

// scene is the whole story, behind the middleware or not.
func scene(ctx context.Context, st *stage, fenced bool) error {
	st.say("--- %s tokens checked by the service, one item in stock", map[bool]string{true: "with", false: "without"}[fenced])
	shop := newShop()
	handler, err := shop.handler(fenced)
	if err != nil {
		return err
	}
	server := httptest.NewServer(handler)
	defer server.Close()
	if err := st.overtake(ctx, "order", "SHOP_URL="+server.URL); err != nil {
		return err
	}
	return st.checkStock(shop.left("shoe"), fenced)
}
