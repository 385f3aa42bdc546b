package faultproxy

import (
	"io"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/alicebob/miniredis/v2"
	"github.com/stretchr/testify/require"
)

// A connection that has ended is not used again, as with sockets.
func TestMemoryDownUp(t *testing.T) {
	inBubble(t, func(t *testing.T, p *Proxy, _ *miniredis.Miniredis) {
		c := newClient(t, p)
		for range 3 {
			require.NoError(t, c.Set(t.Context(), "k", "v", 0).Err())
			p.Down()
			require.ErrorIs(t, c.Get(t.Context(), "k").Err(), syscall.ECONNREFUSED)
			require.NoError(t, p.Up())
			require.NoError(t, c.Get(t.Context(), "k").Err())
			p.CutAll()
			synctest.Wait()
			require.NoError(t, c.Get(t.Context(), "k").Err())
		}
	})
}

// While it hangs a client can connect, and time passes while that waits.
func TestMemoryHang(t *testing.T) {
	inBubble(t, func(t *testing.T, p *Proxy, m *miniredis.Miniredis) {
		p.Hang()
		start := time.Now()
		dialRaw(t, p).send("HELLO 3").gets("-ERR unknown command 'HELLO'").send("SET k v").gets(silence)
		require.Equal(t, patience, time.Since(start))
		p.Heal()
		require.False(t, m.Exists("k"))
		newClient(t, p)
	})
}

func TestMemoryWritesDoNotWait(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		near, far := newConns()
		text := make([]byte, 1<<20)
		n, err := near.Write(text)
		require.NoError(t, err)
		require.Equal(t, len(text), n)
		require.NoError(t, near.CloseWrite())
		_, err = near.Write(text)
		require.ErrorIs(t, err, syscall.EPIPE)
		got, err := io.ReadAll(far)
		require.NoError(t, err)
		require.Len(t, got, len(text))
		require.NoError(t, far.SetReadDeadline(time.Now().Add(time.Hour)))
		n, err = far.Write([]byte("x"))
		require.NoError(t, err, "the other direction is open")
		require.Equal(t, 1, n)
		require.NoError(t, far.Close())
		_, err = near.Read(make([]byte, 2))
		require.NoError(t, err)
		_, err = near.Read(make([]byte, 2))
		require.Error(t, err)
		_, err = near.Write([]byte("x"))
		require.Error(t, err)
	})
}
