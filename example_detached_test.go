package holdfast_test

import (
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"time"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/holdfasttest"
)

func serveSeat(w http.ResponseWriter, r *http.Request, locker *holdfast.Locker, user string) {
	const ttl = 5 * time.Minute
	ctx, key := r.Context(), "seat:"+r.PathValue("seat")
	var err error
	switch r.Method {
	case http.MethodPost:
		var lock *holdfast.Lock
		lock, err = locker.TryAcquire(ctx, key, holdfast.WithHolder(user), holdfast.WithTTL(ttl))
		if err == nil {
			defer lock.Release() // does nothing unless Detach fails
			err = lock.Detach()
		} else if errors.Is(err, holdfast.ErrNotAcquired) { // this may be a retry
			err = locker.ExtendDetached(ctx, key, user, ttl)
		}
	case http.MethodPut:
		err = locker.ExtendDetached(ctx, key, user, ttl)
	case http.MethodDelete:
		err = locker.ReleaseDetached(ctx, key, user)
	}
	held, taken := errors.AsType[*holdfast.HeldError](err)
	overlaps := taken && held.Holder == user // another request of the user has not detached it yet
	if errors.Is(err, holdfast.ErrNotHeld) && !overlaps {
		http.Error(w, "not your seat", http.StatusConflict)
	} else if err != nil {
		http.Error(w, "try again", http.StatusServiceUnavailable)
	}
}

// A seat is reserved in one request, and extended or released in later ones, on any replica.
func ExampleLocker_ExtendDetached() {
	locker, _ := holdfasttest.New()
	defer locker.Close()
	request := func(user, method string) {
		w, r := httptest.NewRecorder(), httptest.NewRequest(method, "/seats/7", nil)
		r.SetPathValue("seat", "7")
		serveSeat(w, r, locker, user)
		fmt.Println(user, method, w.Code)
	}
	request("ann", http.MethodPost)
	request("ann", http.MethodPost)
	request("bob", http.MethodPost)
	request("ann", http.MethodPut)
	request("ann", http.MethodDelete)
	request("bob", http.MethodPost)
	request("ann", http.MethodPut)
	// Output:
	// ann POST 200
	// ann POST 200
	// bob POST 409
	// ann PUT 200
	// ann DELETE 200
	// bob POST 200
	// ann PUT 409
}
