package dashboard

import (
	"bytes"
	"encoding/json"
	"errors"
	"net/http"
	"net/http/httptest"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast"
)

// breakOf returns the request that the page sends for the oldest holder of a lock.
func breakOf(t require.TestingT, l lock) *http.Request {
	body, err := json.Marshal(breakRequest{Key: l.Key.ID, Owner: l.Holders[0].Owner.ID})
	require.NoError(t, err)
	r := httptest.NewRequest(http.MethodPost, "/?break", bytes.NewReader(body))
	r.Header.Set("Content-Type", "application/json")
	r.Header.Set("Sec-Fetch-Site", "same-origin")
	return r
}

func TestBreakHitsTheExactKey(t *testing.T) {
	inWorld(t, func(w world) {
		page := New(w.locker, WithBreaking())
		keys := []string{"a\xff", "a\xfe", "a\ufffd", "a\n", "a ", "a", `"a "`, "a\u202e", "<b>a</b>", "a*"}
		var held []*holdfast.Lock
		for _, key := range keys {
			held = append(held, w.hold(w.process("worker"), key))
		}
		texts := make(map[string]bool)
		for _, l := range view(w, page).Locks {
			texts[l.Key.Text] = true
		}
		require.Len(w, texts, len(keys), "different keys look different")

		for i, key := range keys {
			require.NoError(w, held[i].Err())
			require.Equal(w, http.StatusNoContent, send(page, breakOf(w, view(w, page).lock(w, key))).Code)
			synctest.Wait()
			require.ErrorIs(w, held[i].Err(), holdfast.ErrLost)
			require.Len(w, view(w, page).Locks, len(keys)-i-1, "the page shows the break at once")
		}
	})
}

func TestBreakSparesOtherOwners(t *testing.T) {
	inWorld(t, func(w world) {
		page := New(w.locker, WithBreaking())
		earlier := w.hold(w.process("earlier"), "order")
		w.hold(w.process("reader"), "catalog", holdfast.Shared())
		w.hold(w.process("reader"), "catalog", holdfast.Shared())
		seen := view(w, page)

		require.NoError(w, earlier.Release())
		w.hold(w.process("later"), "order")
		require.Equal(w, http.StatusConflict, send(page, breakOf(w, seen.lock(w, "order"))).Code)
		require.Equal(w, http.StatusNoContent, send(page, breakOf(w, seen.lock(w, "catalog"))).Code)

		now := view(w, page)
		require.Equal(w, "later", now.lock(w, "order").Holders[0].Name)
		require.Len(w, now.lock(w, "catalog").Holders, 1)
		require.Equal(w, seen.lock(w, "catalog").Holders[1].Owner, now.lock(w, "catalog").Holders[0].Owner)
	})
}

func TestBreakIsRefused(t *testing.T) {
	tests := map[string]struct {
		readOnly bool
		change   func(r *http.Request)
		want     int
	}{
		"by default":   {true, func(*http.Request) {}, http.StatusForbidden},
		"as a GET":     {false, func(r *http.Request) { r.Method = http.MethodGet }, http.StatusMethodNotAllowed},
		"another site": {false, func(r *http.Request) { r.Header.Set("Sec-Fetch-Site", "cross-site") }, http.StatusForbidden},
		"another port": {false, func(r *http.Request) { r.Header.Set("Sec-Fetch-Site", "same-site") }, http.StatusForbidden},
		"another origin": {false, func(r *http.Request) {
			r.Header.Del("Sec-Fetch-Site")
			r.Header.Set("Origin", "http://other.test")
		}, http.StatusForbidden},
		"from a form":  {false, func(r *http.Request) { r.Header.Set("Content-Type", "text/plain") }, http.StatusUnsupportedMediaType},
		"with no body": {false, func(r *http.Request) { r.Body = http.NoBody }, http.StatusBadRequest},
	}
	for name, test := range tests {
		t.Run(name, func(t *testing.T) {
			inWorld(t, func(w world) {
				page := New(w.locker, WithBreaking())
				if test.readOnly {
					page = New(w.locker)
				}
				w.hold(w.process("worker"), "order")
				s := view(w, page)
				require.Equal(w, !test.readOnly, s.CanBreak)

				r := breakOf(w, s.lock(w, "order"))
				test.change(r)
				require.Equal(w, test.want, send(page, r).Code)
				require.Len(w, w.server.Locks(), 1)
			})
		})
	}
}

func TestBreakReportsAFailingStore(t *testing.T) {
	inWorld(t, func(w world) {
		page := New(w.locker, WithBreaking())
		w.hold(w.process("worker"), "order")
		r := breakOf(w, view(w, page).lock(w, "order"))
		w.server.Refuse(errors.New("out of order"))
		defer w.server.Answer()

		reply := send(page, r)
		require.Equal(w, http.StatusBadGateway, reply.Code)
		require.Contains(w, reply.Body.String(), "out of order")
	})
}
