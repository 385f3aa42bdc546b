package dashboard

import (
	"context"
	"encoding/json"
	"errors"
	"log/slog"
	"mime"
	"net/http"

	"github.com/holdfast-go/holdfast"
)

const maxBreakRequest = 1 << 20 // bytes

// breakRequest names a hold by the IDs of its key and its owner.
type breakRequest struct {
	Key   id `json:"key"`
	Owner id `json:"owner"`
}

func (h *handler) serveBreak(w http.ResponseWriter, r *http.Request) {
	// A form cannot send JSON. That also stops browsers too old to report a request's origin.
	contentType, _, _ := mime.ParseMediaType(r.Header.Get("Content-Type"))
	switch {
	case r.Method != http.MethodPost:
		methodNotAllowed(w, "POST")
	case !h.config.canBreak:
		http.Error(w, "This page is read-only.", http.StatusForbidden)
	case h.origins.Check(r) != nil:
		http.Error(w, "The request comes from another origin, or through a proxy that changes its Host header. "+
			"The lock was not broken. Use the dashboard's own page, and have any proxy keep the Host header.", http.StatusForbidden)
	case contentType != "application/json":
		http.Error(w, "The request must be JSON.", http.StatusUnsupportedMediaType)
	default:
		h.breakLock(w, r)
	}
}

func (h *handler) breakLock(w http.ResponseWriter, r *http.Request) {
	var request breakRequest
	err := json.NewDecoder(http.MaxBytesReader(w, r.Body, maxBreakRequest)).Decode(&request)
	if err != nil {
		http.Error(w, "The request must name a key and an owner.", http.StatusBadRequest)
		return
	}
	key, owner := string(request.Key), string(request.Owner)
	err = h.locker.Break(context.WithoutCancel(r.Context()), key, owner) // it has its own timeout
	if errors.Is(err, holdfast.ErrInvalid) {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	h.cache.invalidate()
	slog.WarnContext(r.Context(), "holdfast: break from the dashboard: a user has asked to release this lock by force", "key", shorten(key), "owner", shorten(owner), "remote", r.RemoteAddr, "error", err)
	switch {
	case errors.Is(err, holdfast.ErrNotHeld):
		http.Error(w, "This owner no longer holds the lock. There is nothing left to break.", http.StatusConflict)
	case err != nil:
		http.Error(w, "It is not known whether the lock was broken, so check its holder before you retry: "+err.Error(), http.StatusBadGateway)
	default:
		w.WriteHeader(http.StatusNoContent)
	}
}
