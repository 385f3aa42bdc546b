package main

import (
	"context"
	"fmt"
	"log"
	"net"
	"os"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/holdfasttest"
	"github.com/holdfast-go/holdfast/internal/leaktest"
	"github.com/holdfast-go/holdfast/internal/memredis"
	"github.com/holdfast-go/holdfast/internal/redistest"
)

func TestMain(m *testing.M) {
	redistest.RunChild(map[string]func(){"replica": replica})
	leaktest.Main(m)
}

// replica builds the report, if it is its turn, when it has read a line.
func replica() {
	err := run(func(context.Context) (string, error) {
		fmt.Println("building")
		var report string
		_, err := fmt.Fscanln(os.Stdin, &report)
		return report, err
	}, holdfast.WithTTL(time.Hour))
	if err != nil {
		log.Fatal(err)
	}
}

func TestEmbedded(t *testing.T) {
	t.Setenv("REDIS_URL", "")
	require.NoError(t, run(func(context.Context) (string, error) { return "report", nil }))
}

// Three replicas build the report once whenever it has expired, and return the error while Redis is down.
func TestADay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var locks holdfasttest.Server
		cache := memredis.NewMiniredis(t)
		client := redis.NewClient(&redis.Options{
			Addr: "127.0.0.1:1", Dialer: func(context.Context, string, string) (net.Conn, error) { return cache.Dial() },
		})
		defer client.Close()
		var builds atomic.Int32
		var replicas []*service
		for range 3 {
			locker := locks.Locker()
			defer locker.Close()
			replicas = append(replicas, &service{client, locker, func(context.Context) (string, error) {
				time.Sleep(time.Minute)
				return fmt.Sprint(builds.Add(1)), nil
			}})
		}
		for hour := range 24 {
			down, want := hour == 12, fmt.Sprint(builds.Load()+1)
			if down {
				cache.SetError("LOADING Redis is loading the dataset in memory")
			}
			var callers sync.WaitGroup
			for i := range 9 {
				callers.Go(func() {
					report, err := replicas[i%3].report(t.Context())
					if down {
						assert.ErrorContains(t, err, "LOADING")
					} else if assert.NoError(t, err) {
						assert.Equal(t, want, report)
					}
				})
			}
			callers.Wait()
			cache.SetError("")
			time.Sleep(time.Hour)
		}
		require.EqualValues(t, 23, builds.Load())
	})
}

func TestThreeProcesses(t *testing.T) {
	for _, firstDies := range []bool{false, true} {
		t.Run(fmt.Sprint("first dies: ", firstDies), func(t *testing.T) {
			server := redistest.Start(t)
			start := func() *redistest.Process {
				return redistest.Child(t, "replica", "REDIS_URL=redis://"+server.Addr())
			}
			first := start()
			require.Equal(t, "building", first.ReadLine(time.Minute))
			others := []*redistest.Process{start(), start()}
			redistest.Eventually(t, time.Minute, "one waiter of each other process", func() bool {
				return server.Admin().ZCard(t.Context(), "{fill:report}:queue").Val() == 2
			})
			for _, p := range others {
				_, err := fmt.Fprintln(p.Stdin, "second")
				require.NoError(t, err)
			}
			want, builds := `1000 callers got "first"`, 0
			if firstDies {
				first.Kill()
				require.NoError(t, server.Admin().PExpire(t.Context(), "fill:report", time.Millisecond).Err()) // in place of an hour
				want, builds = `1000 callers got "second"`, 1
			} else {
				_, err := fmt.Fprintln(first.Stdin, "first")
				require.NoError(t, err)
				require.Equal(t, want, first.ReadLine(time.Minute))
			}
			for _, p := range others {
				line := p.ReadLine(time.Minute)
				if line == "building" {
					builds--
					line = p.ReadLine(time.Minute)
				}
				require.Equal(t, want, line)
			}
			require.Zero(t, builds)
		})
	}
}
