package zookeeper

import (
	"crypto/rand"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/internal/faultproxy"
	"github.com/holdfast-go/holdfast/internal/redistest"
	"github.com/holdfast-go/holdfast/store/clock"
	"github.com/holdfast-go/holdfast/store/internal/storetest"
)

// A client that is hung up on says so, and is replaced, but not while its leases last. If its session still lives, as after
// a restart of the servers, the new client ends it.
func TestRestartEndsTheOldSession(t *testing.T) {
	redistest.Long(t)
	t.Parallel()
	server := CommonServer(t)[0]
	p := faultproxy.NewStream(t, server)
	l, s := newLocker(t, []string{p.Addr()}, WithRoot("/"+rand.Text()), holdfast.WithTTL(20*time.Second))
	k := storetest.Acquire(t, l, "k")
	p.SetBackend(fmt.Sprint("127.0.0.1:", redistest.FreePort(t)))
	p.CutAll()
	awaitLink(t, s, "the failure names the cause", func() bool { return errors.Is(s.link.failure, errHungUp) })
	s.link.mu.Lock()
	restartAt := s.link.restartAt
	s.link.restartAt = clock.Now() // as if the outage had been long
	s.link.mu.Unlock()
	require.True(t, restartAt.Wall().After(k.ValidUntil()))
	awaitLink(t, s, "the client is replaced", func() bool { return s.link.abandoned != nil })

	p.SetBackend(server)
	awaitLink(t, s, "it has a new session", func() bool { return s.link.open })
	info, err := l.Inspect(t.Context(), "k")
	require.NoError(t, err)
	require.True(t, info.Free())
}

// awaitLink waits until ok, which runs with link.mu held, returns true.
func awaitLink(t *testing.T, s *zkStore, what string, ok func() bool) {
	t.Helper()
	redistest.Eventually(t, storetest.Patience, what, func() bool {
		s.link.mu.Lock()
		defer s.link.mu.Unlock()
		return ok()
	})
}

func TestOutageIsLogged(t *testing.T) {
	storetest.OutageIsLogged(t, func(t *testing.T, dialer storetest.Dialer, log holdfast.Option) (*holdfast.Locker, error) {
		l, err := New([]string{"127.0.0.1:1"}, log)
		require.NoError(t, err)
		l.Store().(*zkStore).link.dialer = dialer
		return l, nil
	})
}
