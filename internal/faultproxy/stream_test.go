package faultproxy

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/alicebob/miniredis/v2"
	"github.com/stretchr/testify/require"
)

// withStream runs fn on virtual time, with a Stream, its server, and what connects through the Stream.
func withStream(t *testing.T, fn func(t *testing.T, s *Stream, m *miniredis.Miniredis, dial func() *rawConn)) {
	inBubble(t, func(t *testing.T, p *Proxy, m *miniredis.Miniredis) {
		listener, err := p.network.listen(p.network.freeAddr(t))
		require.NoError(t, err)
		s := streamOn(t, p.network, listener, p.backend)
		fn(t, s, m, func() *rawConn { return dialOn(t, p.network, s.Addr()) })
	})
}

// What is held back arrives later, whole and in order, also when the client has gone.
func TestStreamHold(t *testing.T) {
	withStream(t, func(t *testing.T, s *Stream, m *miniredis.Miniredis, dial func() *rawConn) {
		r := dial().send("INCR n").gets(":1")
		s.Hold(true, false)
		require.NoError(t, dial().send("INCR late").Close())
		r.send("INCR n").gets(silence)
		m.CheckGet(t, "n", "1")
		s.Hold(false, true)
		r.send("INCR n").gets(silence)
		m.CheckGet(t, "n", "3")
		m.CheckGet(t, "late", "1")
		s.Hold(false, false)
		r.gets(":2", ":3")
	})
}

func TestStreamHoldRepliesTo(t *testing.T) {
	withStream(t, func(t *testing.T, s *Stream, m *miniredis.Miniredis, dial func() *rawConn) {
		s.HoldRepliesTo(func(request []byte) bool { return strings.Contains(string(request), "INCR") })
		r := dial().send("PING").gets("+PONG").send("INCR n").gets(silence)
		m.CheckGet(t, "n", "1")
		s.Hold(false, false)
		r.gets(":1").send("INCR n").gets(":2") // it was for one
	})
}

// Cut connections lose what was held back. New ones work.
func TestStreamCutAll(t *testing.T) {
	withStream(t, func(_ *testing.T, s *Stream, _ *miniredis.Miniredis, dial func() *rawConn) {
		r := dial().send("INCR n").gets(":1")
		s.Hold(true, true)
		r.send("INCR n").gets(silence)
		s.CutAll()
		r.gets(closed)
		s.Hold(false, false)
		time.Sleep(patience)
		dial().send("INCR n").gets(":2")
	})
}

func TestStreamJitter(t *testing.T) {
	withStream(t, func(t *testing.T, s *Stream, _ *miniredis.Miniredis, dial func() *rawConn) {
		s.Jitter(time.Second)
		r := dial()
		for range 20 {
			time.Sleep(time.Millisecond)
			r.send("INCR n")
		}
		sent := time.Now()
		for i := range 20 {
			r.gets(fmt.Sprint(":", i+1))
		}
		require.Positive(t, time.Since(sent))
	})
}

func TestStreamBreak(t *testing.T) {
	s := NewStream(t, miniredis.RunT(t).Addr())
	s.Break(1)
	dialOn(t, loopback{}, s.Addr()).send("INCR n").gets(closed)
	s.Break(0)
	dialOn(t, loopback{}, s.Addr()).send("INCR n").gets(":2") // the server had done it
}
