// Command outage plays a lock outage in a shop, and serves the page on which to find it. The order,
// inventory and payment services wait for each other in a circle until somebody breaks one of their locks.
//
//	go run ./examples/outage
//
// Its locks are in memory, or with -majority on five Redis servers in this process. It runs until it is interrupted.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"net"
	"net/http"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/contrib/dashboard"
)

func main() {
	address := flag.String("listen", "127.0.0.1:8080", "the address of the page")
	majority := flag.Bool("majority", false, "keep the locks on five Redis servers in this process")
	flag.Parse()
	if err := run(*address, *majority); err != nil {
		fmt.Fprintln(os.Stderr, "outage:", err)
		os.Exit(1)
	}
}

func run(address string, majority bool) error {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	var servers *fleet
	if majority {
		var err error
		servers, err = startFleet(5)
		if err != nil {
			return err
		}
	}
	s, err := openShop(ctx, os.Stdout, servers)
	if err != nil {
		return err
	}
	defer s.close()

	listener, err := net.Listen("tcp", address)
	if err != nil {
		return err
	}
	server := &http.Server{Handler: routes(s.locker("admin")), ReadHeaderTimeout: 10 * time.Second}
	context.AfterFunc(ctx, func() { _ = server.Close() })
	fmt.Printf("The shop takes no orders. Find out why: http://%s/debug/locks\n", listener.Addr())
	if err := server.Serve(listener); !errors.Is(err, http.ErrServerClosed) {
		return err
	}
	return nil
}

func routes(locker *holdfast.Locker) http.Handler {
	mux := http.NewServeMux()
	mux.Handle("/debug/locks", dashboard.New(locker,
		dashboard.WithBreaking(), dashboard.WithLeaders("scheduler"), dashboard.WithJobs(2*time.Minute, "send-invoices")))
	mux.Handle("/{$}", http.RedirectHandler("/debug/locks", http.StatusFound))
	return mux
}
