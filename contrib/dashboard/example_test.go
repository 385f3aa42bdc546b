package dashboard_test

import (
	"fmt"
	"net/http"
	"net/http/httptest"

	"github.com/holdfast-go/holdfast/contrib/dashboard"
	"github.com/holdfast-go/holdfast/store/memory"
)

func ExampleNew() {
	locker, err := memory.New()
	if err != nil {
		fmt.Println(err)
		return
	}
	defer locker.Close()

	mux := http.NewServeMux()
	mux.Handle("/debug/locks", dashboard.New(locker))

	reply := httptest.NewRecorder()
	mux.ServeHTTP(reply, httptest.NewRequest(http.MethodGet, "/debug/locks", nil))
	fmt.Println(reply.Code, reply.Header().Get("Content-Type"))
	// Output: 200 text/html; charset=utf-8
}
