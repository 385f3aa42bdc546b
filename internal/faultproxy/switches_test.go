package faultproxy

import (
	"fmt"
	"net"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/alicebob/miniredis/v2"
	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"
)

func TestDownUp(t *testing.T) {
	p, _ := onSockets(t)
	addr := p.Addr()
	for range 3 {
		c, r := newClient(t, p), dialRaw(t, p)
		p.Down()
		p.Down()
		r.gets(closed)
		_, err := net.Dial("tcp", addr)
		require.ErrorIs(t, err, syscall.ECONNREFUSED)
		require.ErrorIs(t, c.Set(bg, "k", "v", 0).Err(), syscall.ECONNREFUSED)
		require.NoError(t, p.Up())
		require.NoError(t, p.Up())
		require.Equal(t, addr, p.Addr())
		require.NoError(t, newClient(t, p).Set(bg, "k", "v", 0).Err())
	}
	p.Down()
	blocker, err := net.Listen("tcp", addr)
	require.NoError(t, err)
	defer func() { require.NoError(t, blocker.Close()) }()
	require.ErrorIs(t, p.Up(), syscall.EADDRINUSE)
}

func TestHangSwitch(t *testing.T) {
	inBubble(t, func(t *testing.T, p *Proxy, m *miniredis.Miniredis) {
		hold := p.Inject(Rule{Match: Command("INCR"), Times: 1, Do: HoldReply()})
		idle, used := dialRaw(t, p).send("PING").gets("+PONG"), dialRaw(t, p).send("INCR n").gets(silence)
		p.Hang()
		hold.Release()
		used.gets(silence)
		fresh := dialRaw(t, p).send("SET k v").gets(silence)
		require.False(t, m.Exists("k"))
		require.Equal(t, 1, p.Count("SET"), "read all the same")

		p.Heal()
		idle.send("SET idle v").gets("+OK") // it has lost nothing
		used.send("PING").gets(silence)     // the reply would be taken for the missing one
		fresh.send("PING").gets(silence)
		newClient(t, p)
	})
}

func TestHangHidesTheEndOfTheServer(t *testing.T) {
	inBubble(t, func(t *testing.T, p *Proxy, m *miniredis.Miniredis) {
		r := dialRaw(t, p).send("PING").gets("+PONG")
		p.Hang()
		m.Close()
		r.gets(silence)
		p.Heal()
		r.send("PING").gets(closed)
	})
}

func TestDropReplies(t *testing.T) {
	inBubble(t, func(t *testing.T, p *Proxy, m *miniredis.Miniredis) {
		idle := dialRaw(t, p).send("PING").gets("+PONG")
		p.Inject(Rule{Match: Command("DEL"), Do: Refuse("ERR no")})
		p.DropReplies()
		dialRaw(t, p).send("SET k v").gets(silence)
		require.True(t, m.Exists("k"))
		r := dialRaw(t, p).send("DEL k").gets(silence)
		p.Heal()
		r.send("PING").gets(silence)
		idle.send("EXISTS k").gets(":1")
		newClient(t, p)
	})
}

func TestSlowAndJitter(t *testing.T) {
	inBubble(t, func(t *testing.T, p *Proxy, _ *miniredis.Miniredis) {
		r := dialRaw(t, p)
		roundTrips := func(n int) time.Duration {
			start := time.Now()
			for range n {
				r.send("PING", "PING").gets("+PONG", "+PONG")
			}
			return time.Since(start)
		}
		p.Slow(time.Second)
		require.Equal(t, time.Second, roundTrips(1))
		p.Slow(0)
		p.Jitter(time.Second)
		require.InDelta(t, 67, roundTrips(100).Seconds(), 25, "the later of two replies takes two thirds on average")
		p.Jitter(0)
		require.Zero(t, roundTrips(1))
	})
}

func TestCutAllAndSetBackend(t *testing.T) {
	p, m := onSockets(t)
	m2 := miniredis.RunT(t)
	c, r := newClient(t, p), dialRaw(t, p)
	r.send("PING").gets("+PONG")

	p.SetBackend(m2.Addr())
	require.NoError(t, c.Set(bg, "old", "v", 0).Err())
	p.CutAll()
	r.gets(closed)
	require.Eventually(t, func() bool { return m.CurrentConnectionCount() == 0 }, patience, time.Millisecond)
	// The pool may notice the loss only when it uses the connection.
	require.Eventually(t, func() bool { return c.Set(bg, "new", "v", 0).Err() == nil }, patience, time.Millisecond)
	require.True(t, m.Exists("old"))
	require.False(t, m.Exists("new"))
	require.True(t, m2.Exists("new"))
}

func TestServerEnds(t *testing.T) {
	p, m := onSockets(t)
	r, waiting := dialRaw(t, p), dialRaw(t, p)
	r.send("PING").gets("+PONG")
	hold := p.Inject(Rule{Match: Command("INCR"), Do: HoldReply()})
	waiting.send("INCR n")
	require.NoError(t, hold.WaitTimeout(patience))
	m.Close()
	r.gets(closed)
	hold.Release()
	waiting.gets(":1", closed) // what the server has sent is delivered

	// Nobody is there, but what the proxy answers itself is answered.
	p.Inject(Rule{Match: Command("SET"), Do: Refuse("ERR no")})
	dialRaw(t, p).send("SET k v", "GET k").gets("-ERR no", closed)
}

func TestServerSendsGarbage(t *testing.T) {
	t.Parallel()
	fake := NewFake(t, func(cmd []string) []byte {
		if cmd[0] == "GET" {
			return []byte("garbage\r\n")
		}
		return SimpleReply("OK")
	})
	dialRaw(t, New(t, fake.Addr())).send("SET k v", "GET k").gets("+OK", "garbage", closed)
}

// TestUnrest lets everything happen at once; it is for the race detector and
// the check for goroutines that are left.
func TestUnrest(t *testing.T) {
	p, _ := onSockets(t)
	held := p.Inject(Rule{Match: Command("SET"), Skip: 5, Do: HoldRequest()})
	for _, act := range []Action{
		DropReply(), DropReplyAndClose(), Refuse("ERR x"), RawInstead([]byte("?\r\n")), Hang(),
		Delay(time.Millisecond), DelayRequest(time.Millisecond), HoldReply(), Duplicate(), Cut(),
	} {
		p.Inject(Rule{Match: Script(), Skip: 3, Times: 3, Do: act})
	}
	var wg sync.WaitGroup
	for i := range 4 {
		wg.Go(func() { // ends after its commands, which have a time limit
			c := redis.NewClient(&redis.Options{
				Addr: p.Addr(), MaxRetries: 1, PoolSize: 3,
				ReadTimeout: 10 * time.Millisecond, DialTimeout: 50 * time.Millisecond, DialerRetries: 1,
			})
			defer func() { _ = c.Close() }()
			for n := range 30 {
				c.Eval(bg, "return redis.call('INCR', KEYS[1])", []string{"n"})
				c.Set(bg, fmt.Sprint(i), n, 0)
			}
		})
	}
	wg.Go(func() { // ends after its rounds
		for range 10 {
			for _, f := range []func(){
				p.Hang, p.Heal, p.DropReplies, p.CutAll, p.Heal, held.Release, p.Down,
				func() { _ = p.Up() }, func() { p.Slow(time.Millisecond) }, func() { p.Slow(0) },
				func() { p.Jitter(time.Millisecond) }, func() { p.Jitter(0) },
				func() { p.Count("SET") }, p.ResetLog,
			} {
				f()
				_ = held.WaitTimeout(2 * time.Millisecond)
			}
		}
	})
	wg.Wait()
}
