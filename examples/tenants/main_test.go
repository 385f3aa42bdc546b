package main

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/holdfasttest"
)

// These tests run on virtual time.

// company is the backend of all replicas. It records their jobs, each of which takes two minutes.
type company struct {
	t       *testing.T
	server  holdfasttest.Server
	tenants []string

	mu       sync.Mutex
	pending  []video
	running  map[string]int // by limit
	peaks    map[string]int
	begun    int
	invoices map[string]int // by tenant
}

func newCompany(t *testing.T, tenants, videosEach int) *company {
	c := &company{t: t, running: map[string]int{}, peaks: map[string]int{}, invoices: map[string]int{}}
	for n := range tenants {
		c.tenants = append(c.tenants, fmt.Sprint("tenant-", n))
		for i := range videosEach {
			c.pending = append(c.pending, video{c.tenants[n], fmt.Sprint(n, "-", i)})
		}
	}
	return c
}

// deploy starts a replica. stop returns when it has exited.
func (c *company) deploy() (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	s := &service{backend: c, locker: c.server.Locker(holdfast.WithLogger(slog.New(slog.DiscardHandler)))}
	var replica sync.WaitGroup
	replica.Go(func() { assert.NoError(c.t, s.serve(ctx)) })
	return func() {
		cancel()
		replica.Wait()
	}
}

func (c *company) Tenants(context.Context) ([]string, error) { return c.tenants, nil }

func (c *company) Pending(context.Context) ([]video, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Clone(c.pending), nil
}

func (c *company) Transcode(ctx context.Context, v video) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if slices.Contains(c.pending, v) {
		c.work(ctx, v.tenant, "transcoders")
		c.pending = slices.DeleteFunc(c.pending, func(other video) bool { return other == v })
	}
	return nil
}

func (c *company) Invoice(ctx context.Context, tenant string, _ time.Time) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.work(ctx, "invoices")
	c.invoices[tenant]++
	return nil
}

// work is one job, which counts toward some limits. It unlocks c.mu meanwhile.
func (c *company) work(ctx context.Context, limits ...string) {
	c.begun++
	for _, limit := range limits {
		c.running[limit]++
		c.peaks[limit] = max(c.peaks[limit], c.running[limit])
	}
	c.mu.Unlock()
	time.Sleep(2 * time.Minute)
	assert.NoError(c.t, ctx.Err(), "no job is canceled")
	c.mu.Lock()
	for _, limit := range limits {
		c.running[limit]--
	}
}

func TestVideosKeepBothLimitsThroughADeployment(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCompany(t, 12, 5)
		stopOld := c.deploy()
		time.Sleep(time.Minute)
		stopOld()
		require.Equal(t, 20, c.begun, "the old replica begins no job")
		require.Len(t, c.pending, 40, "its running jobs finish")

		stopA, stopB := c.deploy(), c.deploy()
		time.Sleep(10 * time.Minute)
		stopA()
		stopB()
		require.Empty(t, c.pending)
		require.Equal(t, 60, c.begun)
		require.Equal(t, 20, c.peaks["transcoders"])
		for _, tenant := range c.tenants {
			require.LessOrEqual(t, c.peaks[tenant], 2)
		}
	})
}

// No replica is up when the first invoices are due, and another deployment comes while most of them wait.
func TestEachTenantIsBilledOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCompany(t, 25, 0)
		time.Sleep(time.Until(monthly{}.Next(time.Now())) - 2*time.Minute)
		for range 2 {
			stop := c.deploy()
			time.Sleep(time.Minute)
			stop()
			time.Sleep(5 * time.Minute)
		}
		require.Len(t, c.invoices, 10)

		stopA, stopB := c.deploy(), c.deploy()
		time.Sleep(10 * time.Minute)
		stopA()
		stopB()
		require.Len(t, c.invoices, 25)
		require.Equal(t, 25, c.begun)
		require.Equal(t, 10, c.peaks["invoices"])
	})
}
