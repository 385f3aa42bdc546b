package faultproxy

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/alicebob/miniredis/v2"
	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"
)

func TestPassThrough(t *testing.T) {
	p, m := onSockets(t)
	for _, protocol := range []int{2, 3} {
		c := newClient(t, p, func(o *redis.Options) { o.Protocol = protocol })
		require.NoError(t, c.HSet(bg, "h", "a", "1", "b", "2").Err())
		// A map in RESP3, an array in RESP2.
		require.Equal(t, map[string]string{"a": "1", "b": "2"}, c.HGetAll(bg, "h").Val())
		require.ErrorIs(t, c.Get(bg, "none").Err(), redis.Nil)
		require.NoError(t, c.Eval(bg, "return {1,{'x','y'},false}", nil).Err())
	}
	require.Equal(t, "1", m.HGet("h", "a"))
	dialRaw(t, p).sendRaw("*0\r\n*1\r\n:1\r\n").gets(closed) // the second is not a request
}

func TestInlineCommands(t *testing.T) {
	fake := NewFake(t, func(cmd []string) []byte { return SimpleReply(strings.Join(cmd, "|")) })
	p := New(t, fake.Addr())
	p.Inject(Rule{Match: Command("GET"), Times: 1, Do: Refuse("ERR no")})
	dialRaw(t, p).sendRaw("SET k  v\r\n\r\nget k\r\nGET k\n").gets("+SET|k|v", "-ERR no", "+GET|k")
	require.Len(t, p.Commands(), 3)
	require.Len(t, fake.Commands(), 2)
}

// Each action meets the second of three INCRs in a pipeline.
func TestActions(t *testing.T) {
	for name, c := range map[string]struct {
		do       Action
		replies  []string
		executed string
		released []string // the replies after Release
	}{
		"DropReply":         {DropReply(), []string{":3", silence}, "3", nil},
		"DropReplyAndClose": {DropReplyAndClose(), []string{closed}, "3", nil},
		"Refuse":            {Refuse("MISCONF not\r\nnow"), []string{"-MISCONF not  now", ":2"}, "2", nil},
		"ReplyError":        {ReplyError("ERR lost"), []string{"-ERR lost", ":3"}, "3", nil},
		"Raw":               {Raw([]byte("@what\r\n")), []string{"@what", ":2"}, "2", nil},
		"RawInstead":        {RawInstead([]byte("$3\r\nab")), []string{"$3", "ab:3"}, "3", nil},
		"Hang":              {Hang(), []string{silence}, "1", []string{silence}},
		"Duplicate":         {Duplicate(), []string{":2", ":4"}, "4", nil},
		"Cut":               {Cut(), []string{closed}, "1", nil},
		"HoldRequest":       {HoldRequest(), []string{silence}, "1", []string{":2", ":3"}},
		"HoldReply":         {HoldReply(), []string{silence}, "3", []string{":2", ":3"}},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T, p *Proxy, m *miniredis.Miniredis) {
				h := p.Inject(Rule{Match: Command("incr"), Skip: 1, Times: 1, Do: c.do})
				r := dialRaw(t, p)
				if name == "Cut" { // which loses replies under way, and reads no further
					r.send("INCR n").gets(":1").send("INCR n", "INCR n").gets(c.replies...)
				} else {
					r.send("INCR n", "INCR n", "INCR n").gets(":1").gets(c.replies...)
					synctest.Wait()
					require.Equal(t, 3, p.Count("INCR"))
				}
				dialRaw(t, p).send("INCR other").gets(":1") // the rule is used up, and other connections work
				h.Remove()                                  // which releases nothing
				synctest.Wait()
				m.CheckGet(t, "n", c.executed)
				require.Equal(t, 1, h.Fired())
				if c.released != nil {
					r.gets(silence)
					h.Release()
					r.gets(c.released...)
				}
			})
		})
	}
}

func TestRefuseKeepsOrderInPipeline(t *testing.T) {
	inBubble(t, func(t *testing.T, p *Proxy, m *miniredis.Miniredis) {
		p.Inject(Rule{Match: Command("INCR"), Skip: 1, Times: 1, Do: Refuse("ERR second")})
		hold := p.Inject(Rule{Match: Command("INCR"), Times: 1, Do: HoldReply()})
		r := dialRaw(t, p).send("INCR n", "INCR n", "INCR n").gets(silence)
		hold.Release()
		r.gets(":1", "-ERR second", ":2")
		m.CheckGet(t, "n", "2")
	})
}

func TestDelay(t *testing.T) {
	inBubble(t, func(t *testing.T, p *Proxy, _ *miniredis.Miniredis) {
		h := p.Inject(Rule{Match: Command("INCR"), Do: Delay(time.Second)})
		start := time.Now()
		slow := dialRaw(t, p).send("INCR n", "INCR n")
		synctest.Wait()
		require.Equal(t, 2, h.Fired())
		dialRaw(t, p).send("EXISTS n").gets(":1")
		require.Zero(t, time.Since(start), "another connection is not delayed")
		slow.gets(":1", ":2")
		require.Equal(t, time.Second, time.Since(start))
	})
}

// A delayed request is executed also if its client has gone.
func TestDelayRequest(t *testing.T) {
	inBubble(t, func(t *testing.T, p *Proxy, m *miniredis.Miniredis) {
		p.Inject(Rule{Do: DelayRequest(time.Second)})
		start := time.Now()
		dialRaw(t, p).send("SET a v").gets("+OK")
		require.Equal(t, time.Second, time.Since(start))
		require.NoError(t, dialRaw(t, p).send("SET b v").Close())
		time.Sleep(time.Second - 1)
		require.False(t, m.Exists("b"))
		time.Sleep(time.Millisecond)
		require.True(t, m.Exists("b"))
	})
}
