package zookeeper_test

import (
	"testing"

	"github.com/go-zookeeper/zk"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/internal/redistest"
	"github.com/holdfast-go/holdfast/store/internal/storetest"
	"github.com/holdfast-go/holdfast/store/zookeeper"
)

// One lock after the other, which nobody else wants.
func BenchmarkCycle(b *testing.B) {
	servers := server(b)
	for name, opts := range map[string][]holdfast.Option{"plain": nil, "fenced": {holdfast.WithFencing()}} {
		b.Run(name, func(b *testing.B) {
			l := locker(b, servers, append(opts, zookeeper.WithRoot("/bench"))...)
			for b.Loop() {
				k, err := l.Acquire(b.Context(), "k")
				require.NoError(b, err)
				require.NoError(b, k.Release())
			}
		})
	}
	b.Run("recipe of the client", func(b *testing.B) { // which knows no leases, losses or contexts
		k := zk.NewLock(client(b, servers), "/bench/recipe", zk.WorldACL(zk.PermAll))
		for b.Loop() {
			require.NoError(b, k.Lock())
			require.NoError(b, k.Unlock())
		}
	})
}

// From one's Release to the other's grant, where two on connections of their own wait for each other.
func BenchmarkHandOver(b *testing.B) {
	servers := server(b)
	lockers := [2]*holdfast.Locker{locker(b, servers, zookeeper.WithRoot("/bench")), locker(b, servers, zookeeper.WithRoot("/bench"))}
	look := client(b, servers)
	k := storetest.Acquire(b, lockers[0], "k")
	for i := 1; b.Loop(); i++ {
		next := make(chan *holdfast.Lock, 1)
		go func() { // ends when the lock is released
			k, _ := lockers[i%2].Acquire(b.Context(), "k")
			next <- k
		}()
		b.StopTimer()
		redistest.Eventually(b, patience, "it waits", func() bool { return len(nodes(b, look, "/bench/k")) == 2 })
		b.StartTimer()
		require.NoError(b, k.Release())
		k = <-next
	}
	require.NoError(b, k.Release())
}
