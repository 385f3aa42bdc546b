package etcd

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/client/v3/concurrency"

	"github.com/holdfast-go/holdfast"
)

// BenchmarkCycle takes a free lock and gives it back, on one member that does not sync its disk:
// that would be most of the time. The mutex of the client's package concurrency does the same.
func BenchmarkCycle(b *testing.B) {
	x := start(b, 1)
	b.Run("holdfast", func(b *testing.B) {
		l := x.locker(x.client())
		b.ReportAllocs()
		for b.Loop() {
			k, err := l.TryAcquire(context.Background(), "k")
			require.NoError(b, err)
			require.NoError(b, k.Release())
		}
	})
	b.Run("concurrency", func(b *testing.B) {
		session := x.session()
		b.ReportAllocs()
		for b.Loop() {
			m := concurrency.NewMutex(session, "m")
			require.NoError(b, m.TryLock(context.Background()))
			require.NoError(b, m.Unlock(context.Background()))
		}
	})
}

// BenchmarkHandOver lets eight compete, each with a client of its own: the time from one holder to the next.
func BenchmarkHandOver(b *testing.B) {
	x := start(b, 1)
	b.Run("holdfast", func(b *testing.B) {
		newLocker := func() *holdfast.Locker { return x.locker(x.client()) }
		compete(b, newLocker, func(l *holdfast.Locker) error {
			return l.Do(context.Background(), "k", func(context.Context) error { return nil })
		})
	})
	b.Run("concurrency", func(b *testing.B) {
		compete(b, x.session, func(s *concurrency.Session) error {
			m := concurrency.NewMutex(s, "m")
			if err := m.Lock(context.Background()); err != nil {
				return err
			}
			return m.Unlock(context.Background())
		})
	})
}

func (x *cluster) session() *concurrency.Session {
	s, err := concurrency.NewSession(x.client())
	require.NoError(x.t, err)
	x.t.Cleanup(func() { _ = s.Close() })
	return s
}

// compete lets eight clients do b.N rounds together.
func compete[C any](b *testing.B, connect func() C, round func(C) error) {
	var clients [8]C
	for i := range clients {
		clients[i] = connect()
	}
	var rounds atomic.Int64
	var wg sync.WaitGroup
	b.ResetTimer()
	for _, c := range clients {
		wg.Go(func() { // ends with the rounds
			for !b.Failed() && rounds.Add(1) <= int64(b.N) {
				assert.NoError(b, round(c))
			}
		})
	}
	wg.Wait()
}
