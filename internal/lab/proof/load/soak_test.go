package load

import (
	"context"
	"flag"
	"fmt"
	"math/rand/v2"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/internal/faultproxy"
	"github.com/holdfast-go/holdfast/internal/leaktest"
	"github.com/holdfast-go/holdfast/internal/redistest"
)

var soaking = flag.Duration("soak", 4*time.Second, "how long TestSoak works")

// soak is a few processes that do all that one can do with locks, on a server to which connections break.
type soak struct {
	t       *testing.T
	server  *redistest.Server
	proxy   *faultproxy.Proxy
	lockers []*holdfast.Locker
	clients []*redis.Client
	start   time.Time
	end     time.Time // of the work
	idle    int       // goroutines when nothing is done
	done    map[string]*atomic.Int64
	lost    atomic.Int64 // locks that broken connections, or a busy machine, have ended
	locks   map[string]*place
}

func newSoak(t *testing.T) *soak {
	s := &soak{t: t, server: redistest.Start(t), start: time.Now()}
	s.proxy = faultproxy.New(t, s.server.Addr())
	s.proxy.Jitter(2 * time.Millisecond)
	s.locks, s.done = map[string]*place{}, map[string]*atomic.Int64{}
	for _, j := range jobs {
		s.done[j.name] = new(atomic.Int64)
		for n := range j.keys {
			s.locks[j.key(n)] = new(place)
		}
	}
	for range 3 {
		client := s.server.Client(named, func(o *redis.Options) {
			o.Addr = s.proxy.Addr()
			// Connections that were broken stay in the pool, with their buffers, until somebody wants one.
			o.ReadBufferSize, o.WriteBufferSize, o.PipelineReadBufferSize, o.PipelineWriteBufferSize = 4096, 4096, 4096, 4096
		})
		s.clients = append(s.clients, client)
		s.lockers = append(s.lockers, newLocker(t, client, holdfast.WithTTL(2*time.Second)))
	}
	s.idle = runtime.NumGoroutine()
	return s
}

// work lets all jobs run for some time, each at least once.
func (s *soak) work(long time.Duration) {
	var working sync.WaitGroup
	s.end = time.Now().Add(long)
	for _, j := range jobs {
		for i := range j.workers {
			working.Go(func() {
				for first := true; first || time.Now().Before(s.end); first = false {
					if err := j.do(s, s.lockers[i%len(s.lockers)], j.key(i)); err != nil {
						s.t.Errorf("%s: %v", j.name, err)
						return
					}
					s.done[j.name].Add(1)
				}
			})
		}
	}
	over := make(chan struct{})
	go func() { // ends with the jobs
		working.Wait()
		close(over)
	}()
	logs, cuts := time.Tick(min(*soaking/8, 30*time.Second)), time.Tick(500*time.Millisecond)
	for {
		select {
		case <-logs:
			s.log()
		case <-cuts:
			s.proxy.CutAll()
			s.proxy.ResetLog() // it grows
		case <-over:
			return
		}
	}
}

// pause takes some time, less than most.
func pause(most time.Duration) { time.Sleep(rand.N(most)) }

// log writes how things stand.
func (s *soak) log() {
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	var done int64
	for _, n := range s.done {
		done += n.Load()
	}
	s.t.Logf("%6v: %d done, %d locks lost; %d goroutines, %d kB of heap, %d connections, %d keys",
		time.Since(s.start).Round(100*time.Millisecond), done, s.lost.Load(), runtime.NumGoroutine(), m.HeapInuse>>10,
		connections(s.server), s.server.Admin().DBSize(context.Background()).Val())
}

// rest waits until nothing goes on, and nothing is left but the counters of tokens, which are to stay. It returns
// the heap then.
func (s *soak) rest() int64 {
	s.t.Helper()
	var left string
	defer func() {
		if left != "" {
			s.t.Logf("left: %s", left)
		}
	}()
	redistest.Eventually(s.t, time.Minute, "nothing is left", func() bool {
		s.proxy.CutAll()
		left = s.left()
		return left == ""
	})
	s.proxy.ResetLog()
	now := heap()
	s.t.Logf("at rest: %d kB of heap", now>>10)
	return now
}

// left tells what is there that should not be when nothing goes on.
func (s *soak) left() string {
	keys := slices.DeleteFunc(s.server.Keys(), func(key string) bool {
		return strings.HasPrefix(key, "{fenced:") && strings.HasSuffix(key, "}:fence")
	})
	if n := connections(s.server); n > 0 || len(keys) > 0 {
		return fmt.Sprintf("%d connections, keys %q", n, keys)
	}
	if runtime.NumGoroutine() <= s.idle {
		return ""
	}
	stacks := make([]byte, 1<<20)
	return string(stacks[:runtime.Stack(stacks, true)])
}

// Whatever happens to locks for however long, no two hold one, and what is in use stays what it was.
func TestSoak(t *testing.T) {
	redistest.Long(t)
	leaktest.Check(t)
	const slack = 2 << 20 // of heap: broken connections in the pools, of which there are sometimes more
	s := newSoak(t)
	warm := min(*soaking/4, time.Minute)
	s.work(warm)
	before := s.rest()
	s.work(*soaking - warm)
	require.Less(t, s.rest(), before+slack)
	for i := range s.lockers {
		require.NoError(t, s.lockers[i].Close())
		require.NoError(t, s.clients[i].Close())
	}
	for name, n := range s.done {
		t.Logf("%s: %d", name, n.Load())
	}
}
