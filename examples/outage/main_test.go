package main

import (
	"bytes"
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast/internal/faultproxy"
	"github.com/holdfast-go/holdfast/internal/leaktest"
	"github.com/holdfast-go/holdfast/internal/memredis"
)

func TestMain(m *testing.M) { leaktest.Main(m) }

// output is a buffer that is safe for concurrent use.
type output struct {
	mu     sync.Mutex
	buffer bytes.Buffer
}

func (o *output) Write(p []byte) (int, error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.buffer.Write(p)
}

func (o *output) String() string {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.buffer.String()
}

func TestBreakingTheLockThatThePageNamesEndsTheOutage(t *testing.T) {
	t.Run("in memory", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) { endOutage(t, nil) })
	})
	t.Run("on a majority", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) { endOutage(t, fleetWithoutSockets(t, 5)) })
	})
}

// fleetWithoutSockets is like [startFleet], but works on virtual time.
func fleetWithoutSockets(t *testing.T, n int) *fleet {
	f, network := &fleet{}, faultproxy.NewMemory()
	for i := range n {
		addr := fmt.Sprint("127.0.0.1:", i+1)
		f.add(memredis.Miniredis(t, network, addr), memredis.Client(t, network, addr))
	}
	return f
}

func endOutage(t *testing.T, f *fleet) {
	var out output
	s, err := openShop(t.Context(), &out, f)
	require.NoError(t, err)
	defer s.close()
	admin := s.locker("admin")

	type name struct{ ID, Text string }
	var state struct {
		Deadlocks []struct{ Steps []struct{ Key, Owner name } }
	}
	require.Eventually(t, func() bool {
		reply := httptest.NewRecorder()
		routes(admin).ServeHTTP(reply, httptest.NewRequest(http.MethodGet, "/debug/locks?state", nil))
		err := json.Unmarshal(reply.Body.Bytes(), &state)
		return err == nil && len(state.Deadlocks) == 1
	}, time.Minute, 50*time.Millisecond)
	require.Len(t, state.Deadlocks[0].Steps, 3)
	oldest := state.Deadlocks[0].Steps[0]
	require.Equal(t, orderKey, oldest.Key.Text)
	require.NotContains(t, out.String(), "has finished", "nothing moves until a lock is broken")

	body := fmt.Sprintf(`{"key": %q, "owner": %q}`, oldest.Key.ID, oldest.Owner.ID)
	request := httptest.NewRequest(http.MethodPost, "/debug/locks?break", strings.NewReader(body))
	request.Header.Set("Content-Type", "application/json")
	reply := httptest.NewRecorder()
	routes(admin).ServeHTTP(reply, request)
	require.Equal(t, http.StatusNoContent, reply.Code)
	require.Eventually(t, func() bool {
		return strings.Contains(out.String(), "payment-1 has finished") && strings.Contains(out.String(), "inventory-1 has finished")
	}, time.Minute, 10*time.Millisecond)
}
