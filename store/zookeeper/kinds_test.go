package zookeeper_test

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/internal/faultproxy"
	"github.com/holdfast-go/holdfast/internal/kindtest"
	"github.com/holdfast-go/holdfast/internal/redistest"
	"github.com/holdfast-go/holdfast/store/zookeeper"
)

// Not parallel: writes of other tests would leave gaps between the tokens.
func TestKinds(t *testing.T) {
	c := client(t, server(t))
	l := locker(t, server(t), zookeeper.WithRoot("/kinds"), holdfast.WithFencing())
	kindtest.Cases(t, l, func() int { return len(nodes(t, c, "/kinds/k")) })
}

// The latest tick stays. An expired one does not count, and goes when another job is recorded.
func TestTickRecord(t *testing.T) {
	t.Parallel()
	root := "/ticks-" + time.Now().Format("150405.000")
	s := locker(t, server(t), zookeeper.WithRoot(root)).Store().(interface {
		LastTick(context.Context, string) (last, now time.Time, err error)
		RecordTick(context.Context, string, time.Time, time.Duration) error
	})
	require.NoError(t, s.RecordTick(t.Context(), "old", time.UnixMilli(1), 50*time.Millisecond))
	redistest.Eventually(t, patience, "it expires", func() bool {
		last, _, err := s.LastTick(t.Context(), "old")
		return err == nil && last.IsZero()
	})
	for _, tick := range []int64{1, 3, 2} {
		require.NoError(t, s.RecordTick(t.Context(), "job", time.UnixMilli(tick), time.Hour))
	}
	last, now, err := s.LastTick(t.Context(), "job")
	require.NoError(t, err)
	require.EqualValues(t, 3, last.UnixMilli())
	require.WithinDuration(t, time.Now(), now, patience)
	require.Equal(t, []string{"job"}, nodes(t, client(t, server(t)), root+"/~ticks"))
}

func TestJobsWithLongKeys(t *testing.T) {
	t.Parallel()
	root, key := "/long-"+time.Now().Format("150405.000"), strings.Repeat("a long key/", 30)
	var log strings.Builder
	l := locker(t, server(t), zookeeper.WithRoot(root), holdfast.WithLogger(slog.New(slog.NewTextHandler(&log, nil))))
	tick := time.UnixMilli(time.Now().UnixMilli())
	require.NoError(t, l.Do(t.Context(), key+"1", func(context.Context) error { return nil }, holdfast.ForTick(tick)))
	require.ErrorIs(t, l.Do(t.Context(), key+"2", func(context.Context) error { return io.EOF }, holdfast.ForTick(tick)), io.EOF)
	jobs, err := l.Jobs(t.Context())
	require.NoError(t, err)
	require.Len(t, jobs, 2)
	require.Equal(t, key+"1", jobs[0].Key)
	require.Equal(t, holdfast.JobInfo{Key: key + "2", LastFailure: tick}, jobs[1])
	require.Empty(t, log.String())

	c := client(t, server(t))
	for _, name := range nodes(t, c, root+"/~ticks") { // as older releases write them
		_, err = c.Set(root+"/~ticks/"+name, fmt.Appendf(nil, "%d 3600000", tick.UnixMilli()), -1)
		require.NoError(t, err)
	}
	_, err = l.Jobs(t.Context())
	require.NoError(t, err)
	require.Equal(t, 1, strings.Count(log.String(), "a job with a long key"))
	jobs, err = l.Jobs(t.Context(), key+"1")
	require.NoError(t, err)
	require.Equal(t, tick, jobs[0].LastTick)
}

func TestRandomKinds(t *testing.T) {
	redistest.Long(t)
	t.Parallel()
	var lockers []*holdfast.Locker
	var proxies []*faultproxy.Stream
	for i := range 3 {
		proxies = append(proxies, faultproxy.NewStream(t, server(t)[0]))
		lockers = append(lockers, locker(t, []string{proxies[i].Addr()}, zookeeper.WithRoot("/random-kinds"), holdfast.WithFencing(), brief))
	}
	kindtest.Random(t, lockers, 4*time.Second, func() {
		time.Sleep(rand.N(time.Second))
		p := proxies[rand.N(len(proxies))]
		p.Hold(false, true) // the replies are lost
		time.Sleep(30 * time.Millisecond)
		p.CutAll()
		p.Hold(false, false)
	})
}
