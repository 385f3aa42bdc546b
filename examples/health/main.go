// Command health shows the probes of a service that needs locks. It serves /livez and /readyz on loopback, and
// prints where. REDIS_URL names its Redis; the default is redis://localhost:6379.
package main

import (
	"cmp"
	"context"
	"crypto/rand"
	"fmt"
	"log"
	"net"
	"net/http"
	"os"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/holdfast-go/holdfast"
)

// ready reports whether this process can take locks. Each probe takes one that nobody else wants.
func ready(locker *holdfast.Locker) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		nothing := func(context.Context) error { return nil }
		err := locker.Do(r.Context(), "health:"+rand.Text(), nothing, holdfast.WithWait(time.Second))
		if err != nil {
			http.Error(w, err.Error(), http.StatusServiceUnavailable)
		}
	}
}

func main() { log.Fatal(run()) }

func run() error {
	options, err := redis.ParseURL(cmp.Or(os.Getenv("REDIS_URL"), "redis://localhost:6379"))
	if err != nil {
		return err
	}
	client := redis.NewClient(options)
	defer client.Close()
	locker, err := holdfast.New(client, holdfast.WithPrefix("lock:"))
	if err != nil {
		return err
	}
	defer locker.Close()

	mux := http.NewServeMux()
	mux.Handle("GET /readyz", ready(locker))
	mux.HandleFunc("GET /livez", func(http.ResponseWriter, *http.Request) {}) // a restart does not mend Redis
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return err
	}
	fmt.Printf("http://%s/readyz\n", listener.Addr())
	return http.Serve(listener, mux)
}
