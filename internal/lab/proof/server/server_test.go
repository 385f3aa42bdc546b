package server

import (
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/alicebob/miniredis/v2"
	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast/internal/leaktest"
	"github.com/holdfast-go/holdfast/internal/redistest"
	"github.com/holdfast-go/holdfast/lua"
)

func TestMain(m *testing.M) { leaktest.Main(m) }

// someCall returns a random call of one of the library's scripts on a lock, by one of three owners. unit is
// how close to each other the moments are that it uses.
func someCall(r *rand.Rand, now, unit time.Duration) (text string, keys, args []string) {
	one := func(values ...string) string { return values[r.IntN(len(values))] }
	owner, ttl := one("a/1", "b/1", "c/1"), strconv.Itoa(max(1, int(unit.Seconds()))*[]int{900, 1500, 20000}[r.IntN(3)])
	all := []string{"k", "{k}:queue", "{k}:waiters", "{k}:fence"}
	fence, near := []string{"k", "{k}:fence", "holdfast:floor"}, strconv.FormatInt((now+unit*time.Duration(2*r.IntN(5)-3)).Microseconds(), 10)
	lead := strconv.FormatInt(2*unit.Microseconds(), 10)
	window, claim := one("900", "2000"), one("700", "2000")
	if unit > time.Second { // the clock runs, and nothing may end meanwhile
		window, claim = ttl, ttl
		defer func() { text = strings.NewReplacer("2000 or 60000", "1e9 or 1e9", "'5000'", "'5000000'").Replace(text) }()
	}
	group := append(all[:4:4], "{k}:holders", "{k}:places")
	switch r.IntN(26) {
	case 20, 21, 22:
		return lua.Enter, group, []string{owner, one("-1", "0", "1"), ttl, window, "0", claim + one(" 1+0+0", " 0+2+1", " 2+3+2") + " PUBLISH there"}
	case 23, 24:
		return lua.Leave, group, []string{owner, "nowhere", ""}
	case 25:
		return lua.Prolong, group, []string{"extend", owner, ttl}
	case 0:
		return one(lua.Acquire, lua.Take), []string{"k"}, []string{owner, ttl}
	case 1:
		return lua.Acquire, []string{"k", "{k}:fence"}, []string{owner, ttl, "1"}[:2+r.IntN(2)]
	case 2:
		return lua.Renew, []string{"k", "other"}, []string{owner, ttl, owner, ttl}
	case 3:
		return lua.Extend, []string{"k"}, []string{owner, ttl}
	case 4:
		return lua.Accept, fence, []string{owner + ":" + near, ttl, near, one("0", lead)}
	case 5:
		return lua.Keep, fence, []string{owner + ":" + near, ttl, near, lead}
	case 6:
		return lua.GiveUp, fence[:2], []string{owner, "free", one("0", ttl), near, lead}
	case 7:
		return lua.Floor, fence[2:], []string{near}
	case 8:
		return lua.Detach, all[:1], []string{owner, ttl}
	case 9:
		return lua.Attach, []string{"k", "{k}:fence"}, []string{owner, one("a/1", "b/1"), ttl}
	case 10, 11, 12:
		return lua.Release, all, []string{owner, "here", ttl}[:2+r.IntN(6)/5]
	case 13:
		return lua.Release, all[:2], []string{owner}
	case 14:
		return lua.Release, all, []string{owner, "here", "", one("a/1", "b/1"), "3", ttl + " 1"}
	case 15:
		return lua.Heartbeat, all[:3], []string{"4", window, ttl + " 0 PUBLISH here", "2", one("a/1", "b/1"), "c/1"}
	}
	return lua.Wait, all, []string{owner, strconv.Itoa(r.IntN(9)), ttl, window, one("0", "0", "1"),
		claim + " " + one("0", "1", "2") + one("", ":x") + " PUBLISH " + one("here", "there"), "1"}[:6+r.IntN(4)/3]
}

// compare makes the same random calls on a Machine and on a server.
func compare(t *testing.T, c *redis.Client, r *rand.Rand, unit time.Duration, same func(a, b any) bool, clock func() time.Duration) {
	m := New()
	var at State
	for n := range 400 {
		now := clock()
		text, keys, args := someCall(r, now, unit)
		list := make([]any, len(args))
		for i, a := range args {
			list[i] = a
		}
		reply, err := c.Eval(t.Context(), text, keys, list...).Result()
		if err != nil && !errors.Is(err, redis.Nil) {
			reply = err
		}
		before := m.Text(at)
		o := m.Run(at, now, m.Call(text, keys, args))
		require.True(t, same(reply, o.Reply), "call %d: %q\n%q of %s\nserver: %#v\nhere:   %#v", n, args, keys, before, reply, o.Reply)
		at = o.After
		for _, key := range append(keys, "holdfast:floor") {
			left := c.PTTL(t.Context(), key).Val()
			v, exists := m.states[at][key]
			if !exists {
				require.Equal(t, time.Duration(-2), left, "call %d, %q: %q is there", n, args, key)
				continue
			}
			require.Equal(t, v.End == 0, left == -1, "call %d, %q: %q, %v", n, args, key, left)
			if v.End != 0 {
				require.True(t, same(left.Milliseconds(), (v.End-now).Milliseconds()), "%q: %v, %s", key, left, m.Text(at))
			}
		}
	}
	require.Greater(t, len(m.states), 50)
}

// seeds returns how many sequences of calls are compared.
func seeds(all uint64) uint64 {
	if testing.Short() {
		return 2
	}
	return all
}

// The library's scripts do here what they do on miniredis, to the microsecond.
func TestLikeMiniredis(t *testing.T) {
	mini := miniredis.RunT(t)
	now := time.Unix(1_700_000_000, 123_456_000)
	mini.SetTime(now)
	mini.ClockTTL(true)
	c := redis.NewClient(&redis.Options{Addr: mini.Addr()})
	defer func() { _ = c.Close() }()
	for seed := range seeds(10) {
		mini.FlushAll()
		r := rand.New(rand.NewPCG(seed, 1))
		clock := func() time.Duration {
			if r.IntN(4) == 0 {
				now = now.Add(time.Duration(r.IntN(1500)) * time.Millisecond)
				mini.SetTime(now)
			}
			return time.Duration(now.UnixNano())
		}
		compare(t, c, r, time.Microsecond, func(a, b any) bool { return plain(a) == plain(b) }, clock)
	}
}

// plain returns a reply as text; of errors what comes first.
func plain(reply any) string {
	if err, ok := reply.(error); ok {
		first, _, _ := strings.Cut(err.Error(), " ")
		return "error " + first
	}
	return fmt.Sprintf("%#v", reply)
}

// And what they do on a real server. Its clock cannot be set, so all that happens is hours apart, and times
// are the same if they differ by less than a minute.
func TestLikeRedis(t *testing.T) {
	s := redistest.Start(t)
	start := time.Duration(time.Now().UnixNano())
	for seed := range seeds(5) {
		require.NoError(t, s.Admin().FlushAll(t.Context()).Err())
		compare(t, s.Client(), rand.New(rand.NewPCG(seed, 2)), time.Hour, nearly, func() time.Duration { return start })
	}
}

// nearly reports whether replies are the same but for times: ms that are left, or us or ms of the clock.
func nearly(a, b any) bool {
	x, isList := a.([]any)
	y, isToo := b.([]any)
	if isList && isToo && len(x) == len(y) {
		for i := range x {
			if !nearly(x[i], y[i]) {
				return false
			}
		}
		return true
	}
	if text, ok := a.(string); ok && strings.Contains(text, " ") { // a message, with a token
		token := regexp.MustCompile(`\d{16}`)
		return token.ReplaceAllString(text, "") == token.ReplaceAllString(fmt.Sprint(b), "")
	}
	m, err := strconv.ParseFloat(fmt.Sprint(a), 64)
	n, err2 := strconv.ParseFloat(fmt.Sprint(b), 64)
	if err == nil && err2 == nil && min(m, n) > 1000 {
		minute := 60e3
		if m > 1e14 {
			minute = 60e6
		}
		return math.Abs(m-n) < minute
	}
	return plain(a) == plain(b)
}
