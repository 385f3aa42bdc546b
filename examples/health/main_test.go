package main

import (
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast/internal/leaktest"
	"github.com/holdfast-go/holdfast/internal/redistest"
)

func TestMain(m *testing.M) {
	redistest.RunChild(map[string]func(){"replica": main})
	leaktest.Main(m)
}

func status(t *testing.T, url string) int {
	t.Helper()
	defer http.DefaultClient.CloseIdleConnections()
	reply, err := http.Get(url)
	require.NoError(t, err)
	require.NoError(t, reply.Body.Close())
	return reply.StatusCode
}

func TestThreeProcesses(t *testing.T) {
	server := redistest.Start(t)
	var urls []string
	for range 3 {
		urls = append(urls, redistest.Child(t, "replica", "REDIS_URL=redis://"+server.Addr()).ReadLine(time.Minute))
	}
	allReady := func() {
		for _, url := range urls {
			redistest.Eventually(t, time.Minute, "ready", func() bool { return status(t, url) == http.StatusOK })
		}
	}
	allReady()

	// A replica answers PING, but takes no lock.
	require.NoError(t, server.Admin().Do(t.Context(), "replicaof", "127.0.0.1", redistest.FreePort(t)).Err())
	require.NoError(t, server.Admin().Ping(t.Context()).Err())
	for _, url := range urls {
		require.Equal(t, http.StatusServiceUnavailable, status(t, url))
		require.Equal(t, http.StatusOK, status(t, strings.Replace(url, "readyz", "livez", 1)))
	}

	require.NoError(t, server.Admin().Do(t.Context(), "replicaof", "no", "one").Err())
	allReady()
	redistest.Eventually(t, time.Minute, "no key is left", func() bool { return len(server.Keys()) == 0 })
}
