//go:build unix

package main

import (
	"fmt"
	"net"
	"net/http"
	"os"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast/internal/redistest"
)

func TestRoutes(t *testing.T) {
	server := redistest.Start(t)
	f := newFleet(t, "REDIS_ADDRS="+server.Addr())
	r := f.start("main")
	require.Equal(t, http.StatusNoContent, f.status(http.MethodPost, r.url+"/orders/7/ship"))
	_, metrics := f.request(http.MethodGet, r.adminURL+"/metrics")
	require.Contains(t, metrics, `holdfast_lock_held{holdfast_kind="exclusive",holdfast_name="order"`)
	require.Equal(t, http.StatusOK, f.status(http.MethodGet, r.adminURL+"/debug/locks"))
	require.Equal(t, http.StatusNotFound, f.status(http.MethodGet, r.url+"/debug/locks"))

	// A replica of Redis answers PING, but grants no lock.
	require.NoError(t, server.Admin().Do(t.Context(), "replicaof", "127.0.0.1", redistest.FreePort(t)).Err())
	require.Equal(t, http.StatusServiceUnavailable, f.status(http.MethodGet, r.url+"/readyz"))
	require.NoError(t, server.Admin().Do(t.Context(), "replicaof", "no", "one").Err())
	f.await("ready again", func() bool { return f.status(http.MethodGet, r.url+"/readyz") == http.StatusOK })
}

func TestExitsIfAPartFails(t *testing.T) {
	taken, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer func() { _ = taken.Close() }()
	env := []string{"REDIS_ADDRS=" + redistest.Start(t).Addr(), "LISTEN=" + taken.Addr().String(), "ADMIN_LISTEN=127.0.0.1:0"}
	require.Equal(t, 1, redistest.Child(t, "main", env...).Wait())
}

// A job panics more often than there are replicas. All keep serving, and the work resumes when the cause is gone.
func TestReplicasSurvivePanics(t *testing.T) {
	for _, work := range []string{"report", "outbox"} {
		t.Run(work, func(t *testing.T) {
			f := newFleet(t, "REDIS_ADDRS="+redistest.Start(t).Addr(), "PERIOD=1s")
			replicas := []*replica{f.start("witnessed"), f.start("witnessed"), f.start("witnessed")}
			repair := f.poison(work)
			f.await("the job panics", func() bool { return len(f.events("panic", work)) > len(replicas) })
			for _, r := range replicas {
				require.Equal(t, http.StatusNoContent, f.status(http.MethodPost, r.url+"/orders/7/ship"))
			}

			repair()
			f.next("done", work)
			for _, r := range replicas {
				f.terminate(r)
				require.Zero(t, r.Wait())
			}
			require.Empty(t, f.events("overlap", ""))
			logged, err := os.ReadFile(f.path("log"))
			require.NoError(t, err)
			require.Contains(t, string(logged), "panic: a bad row")
			stacks := strings.Count(string(logged), ".witness.alone(")
			require.Len(t, f.events("panic", work), stacks, "each panic is logged with its stack")
		})
	}
}

// SIGTERM finds the only replica running both jobs, and with requests that hold and await locks.
func TestSIGTERMUnderLoad(t *testing.T) {
	server := redistest.Start(t)
	f := newFleet(t, "REDIS_ADDRS="+server.Addr(), "PERIOD=1s")
	finishReport, finishBatch, finishOrder := f.block("report"), f.block("outbox"), f.block("order-slow")
	r := f.start("witnessed")
	stopLoad := f.load()
	f.next("done", "order")
	slow := make(chan int, 2)
	for range cap(slow) {
		go func() { slow <- f.status(http.MethodPost, r.url+"/orders/slow/ship") }()
	}
	f.await("a request waits", func() bool { return server.Admin().ZCard(t.Context(), "{lock:order:slow}:queue").Val() == 1 })
	f.running("order-slow")
	f.running("outbox")
	report := f.running("report")

	f.terminate(r)
	finishOrder()
	require.Equal(t, http.StatusNoContent, <-slow)
	require.Equal(t, http.StatusNoContent, <-slow, "the request that was waiting")
	finishBatch()
	f.await("the batch has finished", func() bool { return len(f.events("done", "outbox")) == 1 })
	finishReport()
	require.Zero(t, r.Wait())

	statuses := stopLoad()
	f.checkWork(statuses)
	require.Zero(t, statuses[http.StatusServiceUnavailable])
	require.Len(t, f.events("done", "order"), statuses[http.StatusNoContent]+2, "each shipment got its reply")
	require.Equal(t, report.tick, f.events("done", "report")[0].tick)
	require.NotEmpty(t, server.Admin().Get(t.Context(), "lock:billing-report:tick:done").Val(), "the success is recorded")
	for _, key := range []string{"billing-outbox", "billing-report", "order:0", "order:1", "order:slow"} {
		require.NotContains(t, server.Keys(), "lock:"+key)
	}
}

// Three replicas go through a planned failover and a rolling update, each step while the job is running.
func TestFailoverAndRollingUpdate(t *testing.T) {
	const period = 15 * time.Second // much longer than a step, also on a busy machine
	set := redistest.StartSentinel(t)
	f := newFleet(t, "REDIS_ADDRS="+strings.Join(set.SentinelAddrs(), ","), "REDIS_MASTER="+set.MasterName, fmt.Sprint("PERIOD=", period))
	finishReport, finishBatch := f.block("report"), f.block("outbox")
	old := []*replica{f.start("witnessed"), f.start("witnessed"), f.start("witnessed")}
	stopLoad := f.load()

	f.running("outbox")
	f.running("report")
	set.BeginFailover()
	f.await("the replica is promoted", func() bool {
		return strings.Contains(set.Replica.Admin().Info(t.Context(), "replication").Val(), "role:master")
	})
	finishReport()
	f.next("begin", "report")
	f.await("the old primary follows the new one", func() bool {
		return strings.Contains(set.Primary.Admin().Info(t.Context(), "replication").Val(), "role:slave")
	})
	f.next("done", "order")
	require.Len(t, f.events("begin", "outbox"), 1, "the batch has kept its lock")
	finishBatch()

	// The replica that runs the job goes first, while the others wait for that run.
	f.await("the job has finished", func() bool { return len(f.events("done", "report")) == len(f.events("begin", "report")) })
	finishReport = f.block("report")
	first := f.replicas[f.running("report").pid]
	f.terminate(first)
	finishReport()
	require.Zero(t, first.Wait())
	f.start("witnessed")
	for _, r := range old {
		if r != first {
			f.terminate(r)
			require.Zero(t, r.Wait())
			f.start("witnessed")
		}
	}
	require.Contains(t, f.replicas, f.next("done", "report").pid)
	require.Contains(t, f.replicas, f.next("done", "outbox").pid)

	f.checkWork(stopLoad())
	reports := f.events("done", "report")
	require.GreaterOrEqual(t, len(reports), 4)
	start, err := strconv.Atoi(reports[0].tick)
	require.NoError(t, err)
	for i, report := range reports {
		require.Equal(t, strconv.Itoa(start+i*int(period.Seconds())), report.tick, "each planned time has one report: %v", reports)
	}
}
