package main

import (
	"bytes"
	"context"
	"strings"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/internal/redistest"
)

func TestCommandsOnALargeServer(t *testing.T) {
	t.Parallel()
	server, ctx := redistest.Start(t), t.Context()
	client := server.Client(func(o *redis.Options) { o.ReadTimeout = patience })
	must(t, client.Eval(ctx, `for i = 1, 400000 do redis.call('SET', 'cache:' .. i, 'x') end return 1`, nil).Err())
	must(t, client.Set(ctx, "old:backup:tick:done", time.Now().UnixMilli(), time.Hour).Err())
	locker, err := holdfast.New(client, holdfast.WithPrefix("lock:"))
	must(t, err)
	defer locker.Close()
	must(t, locker.Do(ctx, "export", func(context.Context) error { return nil }, holdfast.EachTick(time.Minute)))

	check := func(line string, scansAll bool, want ...string) {
		t.Helper()
		server.ResetStats()
		expect(t, words(line+" --url "+server.Addr()), exitOK, want...)
		if scans := server.CommandStats()["scan"]; (scans > 30) != scansAll {
			t.Errorf("%s: %d calls of SCAN", line, scans)
		}
	}
	check("jobs --prefix lock:", false, "export", "--scan also finds")
	check("jobs --prefix lock: export", false, "export", "!--scan")
	check("jobs --prefix lock: --scan", true, "export", "!--scan")
	check("jobs --prefix lock: --max-age 1h", true, "export")
	check("jobs --prefix old:", true, "backup", "!--scan")
	check("deadlocks --prefix lock:", false, "no deadlocks", "check --prefix")
}

// cancelingWriter cancels a context with its first write.
type cancelingWriter struct {
	bytes.Buffer
	cancel context.CancelFunc
}

func (w *cancelingWriter) Write(p []byte) (int, error) {
	w.cancel()
	return w.Buffer.Write(p)
}

func TestProgressOfAScan(t *testing.T) {
	t.Parallel()
	client := redistest.Start(t).Client(func(o *redis.Options) { o.ReadTimeout = patience })
	must(t, client.Eval(t.Context(), `for i = 1, 40000 do redis.call('SET', i, 'x') end return 1`, nil).Err())
	counter := new(scanCounter)
	client.AddHook(counter)
	must(t, client.Scan(t.Context(), 0, "earlier*", 10_000).Err())
	must(t, client.Scan(t.Context(), 0, "lock:*", 10_000).Err())

	ctx, cancel := context.WithCancel(t.Context())
	stderr := &cancelingWriter{cancel: cancel}
	newInvocation(nil, nil, stderr).printProgress(ctx, &server{client: client}, counter)
	const line = "scanning 40000 keys: 25%"
	if got := stderr.String(); !strings.HasPrefix(got, "\r"+line) || !strings.HasSuffix(got, "\r"+strings.Repeat(" ", len(line))+"\r") {
		t.Errorf("got %q", got)
	}
}
