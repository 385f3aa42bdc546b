//go:build unix

package load

import (
	"fmt"
	"strconv"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/internal/redis/wire"
	"github.com/holdfast-go/holdfast/internal/redistest"
)

// Each lock on a Cluster has its own script, and a server that may evict gets one each second. This prints what that costs.
func TestCostOfHeldLocksOnACluster(t *testing.T) {
	if !*large {
		t.Skip("it needs -large")
	}
	const observed = 20 * time.Second
	for _, count := range []int{1_000, 10_000} {
		for _, policy := range []string{"noeviction", "volatile-lru"} {
			t.Run(fmt.Sprint(count, " ", policy), func(t *testing.T) {
				set := redistest.StartCluster(t, 3, redistest.WithConfig("maxmemory", "100mb", "maxmemory-policy", policy))
				l := newLocker(t, set.Client())
				defer l.Close()
				locks := make([]*holdfast.Lock, count)
				spread(t, 16, count, func(i int) (err error) {
					locks[i], err = l.Acquire(t.Context(), fmt.Sprint("held:", i), holdfast.WithWait(time.Minute))
					return err
				})
				time.Sleep(3 * time.Second)

				before := usageOf(t, set)
				time.Sleep(observed)
				after := usageOf(t, set)
				perSecond := func(from, to float64) float64 { return (to - from) / observed.Seconds() }
				t.Logf("%.0f kB/s to the servers; of one core, all servers use %.1f%% and the process %.1f%%",
					perSecond(before.bytes, after.bytes)/1000, 100*perSecond(before.serverCPU, after.serverCPU), 100*perSecond(before.ownCPU, after.ownCPU))
				spread(t, 16, count, func(i int) error { return locks[i].Release() })
			})
		}
	}
}

// usage is what has been used since the start. The times are in seconds.
type usage struct{ bytes, serverCPU, ownCPU float64 }

func usageOf(t *testing.T, set *redistest.ClusterSet) (u usage) {
	for _, s := range set.Nodes {
		info := s.Admin().Info(t.Context()).Val()
		number := func(field string) float64 {
			n, err := strconv.ParseFloat(wire.InfoField(info, field), 64)
			require.NoError(t, err)
			return n
		}
		u.bytes += number("total_net_input_bytes")
		u.serverCPU += number("used_cpu_user") + number("used_cpu_sys")
	}
	var own syscall.Rusage
	require.NoError(t, syscall.Getrusage(syscall.RUSAGE_SELF, &own))
	u.ownCPU = time.Duration(own.Utime.Nano() + own.Stime.Nano()).Seconds()
	return u
}
