package dashboard

import (
	"context"
	"encoding/json"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/holdfasttest"
	"github.com/holdfast-go/holdfast/internal/leaktest"
)

func TestMain(m *testing.M) {
	slog.SetDefault(slog.New(slog.DiscardHandler))
	leaktest.Main(m)
}

// Functions to run under a lock.
func nothing(context.Context) error { return nil }

func forever(ctx context.Context) error {
	<-ctx.Done()
	return nil
}

func send(h http.Handler, r *http.Request) *httptest.ResponseRecorder {
	reply := httptest.NewRecorder()
	h.ServeHTTP(reply, r)
	return reply
}

func get(h http.Handler, target string) *httptest.ResponseRecorder {
	return send(h, httptest.NewRequest(http.MethodGet, target, nil))
}

// view returns the state as a viewer gets it.
func view(t require.TestingT, h http.Handler) *state { return viewWith(t, h, nil).state }

func viewWith(t require.TestingT, h http.Handler, parameters url.Values) stateReply {
	reply := get(h, "/?state&"+parameters.Encode())
	require.Equal(t, http.StatusOK, reply.Code)
	decoded := stateReply{state: new(state)}
	require.NoError(t, json.Unmarshal(reply.Body.Bytes(), &decoded))
	return decoded
}

func keysOf(locks []lock) (keys []string) {
	for _, l := range locks {
		keys = append(keys, l.Key.Text)
	}
	return keys
}

func (s *state) lock(t require.TestingT, key string) lock {
	for _, l := range s.Locks {
		if l.Key.ID == id(key) {
			return l
		}
	}
	require.Fail(t, "the lock is not on the page", "%q", key)
	return lock{}
}

// blindSpots returns the texts of the gaps that prevent an all-clear.
func (s *state) blindSpots() string {
	var texts []string
	for _, g := range s.Gaps {
		if g.Blind {
			texts = append(texts, g.Text)
		}
	}
	return strings.Join(texts, "\n")
}

// world is a store in memory, in virtual time.
type world struct {
	*testing.T
	server *holdfasttest.Server
	locker *holdfast.Locker // of the page
}

func inWorld(t *testing.T, test func(w world)) {
	synctest.Test(t, func(t *testing.T) {
		locker, server := holdfasttest.New(holdfast.WithPrefix("app:"),
			holdfast.WithDeadlockAfter(holdfast.Unlimited), holdfast.WithMaxHold(holdfast.Unlimited))
		t.Cleanup(func() { _ = locker.Close() })
		test(world{t, server, locker})
	})
}

// process returns the Locker of another process.
func (w world) process(holder string) *holdfast.Locker {
	locker := w.server.Locker(holdfast.WithHolder(holder))
	w.Cleanup(func() { _ = locker.Close() })
	return locker
}

func (w world) hold(locker *holdfast.Locker, key string, opts ...holdfast.Option) *holdfast.Lock {
	held, err := locker.Acquire(w.Context(), key, opts...)
	require.NoError(w, err)
	return held
}

// queue makes a caller wait for key, and keep the lock if it gets it.
func (w world) queue(ctx context.Context, locker *holdfast.Locker, key string) {
	go func() { _, _ = locker.Acquire(ctx, key) }() // ends with the test's context
	synctest.Wait()
}
