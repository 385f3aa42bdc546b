package holdfast_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"net/http"
	"net/http/httptest"
	"time"

	"github.com/holdfast-go/holdfast"
)

// locker is that of the service. One for a process is enough.
var locker *holdfast.Locker

func startService() {
	var err error
	if locker, err = holdfast.New(memoryRedis()); err != nil { // of its own: some locks stay for a while
		log.Fatal(err)
	}
}

func shipOrder(w http.ResponseWriter, r *http.Request) {
	err := locker.Do(r.Context(), "order:"+r.PathValue("id"), func(ctx context.Context) error {
		return ship(ctx, r.PathValue("id"))
	}, holdfast.WithWait(2*time.Second))
	switch {
	case err == nil:
		w.WriteHeader(http.StatusNoContent)
	case errors.Is(err, holdfast.ErrNotAcquired), errors.Is(err, holdfast.ErrDeadlock): // another caller holds it
		http.Error(w, "busy", http.StatusConflict)
	case errors.Is(err, holdfast.ErrUnavailable), errors.Is(err, holdfast.ErrLost), errors.Is(err, holdfast.ErrClosed):
		// The order may have been shipped nevertheless, so ship must be safe to repeat.
		http.Error(w, "try again", http.StatusServiceUnavailable)
	default:
		http.Error(w, "failed", http.StatusInternalServerError)
	}
}

func Example_handler() {
	startService()
	defer locker.Close()
	service := http.NewServeMux()
	service.HandleFunc("POST /orders/{id}/ship", shipOrder)
	order7 := func() int {
		answer := httptest.NewRecorder()
		service.ServeHTTP(answer, httptest.NewRequest(http.MethodPost, "/orders/7/ship", nil))
		return answer.Code
	}
	fmt.Println(order7())

	lock, err := locker.Acquire(ctx, "order:7") // as somebody else who ships it
	if err != nil {
		fmt.Println(err)
		return
	}
	defer lock.Release()
	fmt.Println(order7())
	// Output:
	// shipped order 7
	// 204
	// 409
}
