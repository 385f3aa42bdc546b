package faultproxy

import (
	"context"
	"testing"
	"time"

	"github.com/alicebob/miniredis/v2"
	"github.com/stretchr/testify/require"
)

// A held pipeline is executed however its connection has ended, on sockets as in memory.
func TestHeldRequestsAreExecutedLate(t *testing.T) {
	test := func(t *testing.T, p *Proxy, m *miniredis.Miniredis) {
		eventually := func(cond func() bool) { require.Eventually(t, cond, patience, time.Millisecond) }
		h := p.Inject(Rule{Match: Command("INCR"), Do: HoldRequest()})
		for i, interrupt := range []func(*rawConn){
			func(r *rawConn) { require.NoError(t, r.Close()) },
			func(r *rawConn) { p.CutAll(); r.gets(closed) },
			func(r *rawConn) { p.Down(); r.gets(closed) },
		} {
			r := dialRaw(t, p).send("INCR n", "SET last v")
			eventually(func() bool { return p.Count("SET") == i+1 })
			interrupt(r)
			require.False(t, m.Exists("last"))
			h.Release()
			eventually(func() bool { return m.Del("last") })
			// The connection to the server goes when there is nothing left to forward.
			eventually(func() bool { return m.CurrentConnectionCount() == 0 })
		}
		m.CheckGet(t, "n", "3")
	}
	inBubble(t, test)
	p, m := onSockets(t)
	test(t, p, m)
}

func TestReleaseIsForTheHeldOnly(t *testing.T) {
	inBubble(t, func(t *testing.T, p *Proxy, _ *miniredis.Miniredis) {
		h := p.Inject(Rule{Match: Command("INCR"), Do: HoldRequest()})
		h.Release() // nothing is held yet
		r := dialRaw(t, p)
		for _, want := range []string{":1", ":2"} {
			r.send("INCR n").gets(silence)
			h.Release()
			r.gets(want)
		}
		h.Remove()
		r.send("INCR n").gets(":3")
		require.Equal(t, 2, h.Fired())
	})
}

func TestCloseWithEverythingPending(t *testing.T) {
	inBubble(t, func(t *testing.T, p *Proxy, m *miniredis.Miniredis) {
		var handles []*Handle
		for key, act := range map[string]Action{
			"a": HoldRequest(), "b": HoldReply(), "c": Delay(time.Hour),
			"d": DelayRequest(time.Hour), "e": Hang(), "f": DropReply(),
		} {
			h := p.Inject(Rule{Do: act, Match: func(cmd []string) bool { return cmd[1] == key }})
			handles = append(handles, h)
			dialRaw(t, p).send("INCR " + key)
			require.NoError(t, dialRaw(t, p).send("INCR "+key).gets(silence).Close())
			require.Equal(t, 2, h.Fired())
		}
		p.Close()
		p.Close() // again does nothing
		for _, h := range handles {
			h.Release() // too late
		}
		time.Sleep(time.Hour)
		require.Equal(t, []string{"b", "c", "f"}, m.Keys())
		require.ErrorIs(t, p.Up(), errClosed)
	})
}

func TestWaitTimeout(t *testing.T) {
	inBubble(t, func(t *testing.T, p *Proxy, _ *miniredis.Miniredis) {
		h := p.Inject(Rule{Do: Cut()})
		require.ErrorIs(t, h.WaitTimeout(patience), context.DeadlineExceeded)
		require.Zero(t, h.Fired())
		dialRaw(t, p).send("GET k")
		require.NoError(t, h.WaitTimeout(patience))
	})
}
