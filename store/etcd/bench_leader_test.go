package etcd

import (
	"context"
	"math/rand/v2"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/internal/redistest"
	"github.com/holdfast-go/holdfast/store/internal/storetest"
)

const leaderTTL = 3 * time.Second

// election waits until c leads, calls work, and resigns.
type election func(c *clientv3.Client, key string, work func()) error

// BenchmarkNextLeader measures the time from a leader's end to the next one's first line of work, beside the
// election of the client's package concurrency.
func BenchmarkNextLeader(b *testing.B) {
	redistest.Long(b)
	x := start(b, 1)
	for _, end := range []string{"ends", "dies"} {
		b.Run(end+"/holdfast", func(b *testing.B) { benchNextLeader(b, x, leadByLock, end == "dies") })
		b.Run(end+"/concurrency", func(b *testing.B) { benchNextLeader(b, x, leadByCampaign, end == "dies") })
	}
}

func benchNextLeader(b *testing.B, x *cluster, lead election, dies bool) {
	var total time.Duration
	for b.Loop() {
		first, second, key := x.client(), x.client(), strconv.Itoa(rand.Int())
		var ended, began time.Time
		next := make(chan error, 1)
		err := lead(first, key, func() {
			go func() { next <- lead(second, key, func() { began = time.Now() }) }()
			time.Sleep(leaderTTL/3 + rand.N(leaderTTL/3)) // anywhere between two renewals
			if ended = time.Now(); dies {
				_ = first.Close()
			}
		})
		require.NotZero(b, ended, "the first has not led: %v", err)
		require.NoError(b, <-next)
		total += began.Sub(ended)
	}
	b.ReportMetric(0, "ns/op")
	b.ReportMetric(total.Seconds()*1000/float64(b.N), "ms/change")
}

func leadByLock(c *clientv3.Client, key string, work func()) error {
	l, err := New(c, storetest.Quiet, holdfast.WithTTL(leaderTTL))
	if err != nil {
		return err
	}
	defer l.Close()
	return l.Lead(c.Ctx(), key, func(context.Context) error { work(); return nil })
}

func leadByCampaign(c *clientv3.Client, key string, work func()) error {
	session, err := concurrency.NewSession(c, concurrency.WithTTL(int(leaderTTL.Seconds())))
	if err != nil {
		return err
	}
	defer session.Close()
	e := concurrency.NewElection(session, key)
	if err := e.Campaign(c.Ctx(), ""); err != nil {
		return err
	}
	work()
	return e.Resign(c.Ctx())
}
