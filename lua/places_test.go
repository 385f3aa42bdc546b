package lua_test

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast/lua"
)

const rest = "2000 0 PUBLISH c"

var noon = time.Unix(43200, 0)

// firstTicket is that of a waiter that comes at noon.
const firstTicket = 43200000

// queued returns a server whose clock stands at noon, with a held lock and these waiters.
func queued(t *testing.T, owners ...string) *server {
	s := newServer(t)
	s.SetTime(noon)
	s.put("k", "holder/0", 10*time.Second)
	for _, owner := range owners {
		s.wait(owner, 1)
	}
	return s
}

func (s *server) requireQueue(owners ...string) {
	s.t.Helper()
	require.Equal(s.t, owners, s.c.ZRange(s.t.Context(), queueKeys[1], 0, -1).Val())
	require.ElementsMatch(s.t, owners, s.c.HKeys(s.t.Context(), queueKeys[2]).Val())
}

func (s *server) join(owner string) any {
	return s.eval(lua.Wait, queueKeys, append(place(owner, 1, 0, rest), 1)...)
}

// heartbeat returns the answer to call 5 of one group.
func (s *server) heartbeat(owners ...any) any {
	return s.eval(lua.Heartbeat, queueKeys[:3], append([]any{5, 2000, rest, len(owners)}, owners...)...).([]any)[0]
}

func TestJoin(t *testing.T) {
	s := queued(t)
	require.Equal(t, []any{0, "holder/0", 10000, 0, firstTicket}, s.join("c"), "the first makes a full call")
	require.Equal(t, []any{3, firstTicket + 1}, s.join("b"))
	require.Equal(t, []any{3, firstTicket + 2}, s.join("a"))
	require.Equal(t, []any{3}, s.join("b"))
	s.requireQueue("c", "b", "a")
	require.Equal(t, "1 43202000 "+rest, s.HGet(queueKeys[2], "a"))
	s.FlushAll()
	require.Equal(t, []any{1, "0"}, s.join("a"), "the lock is free, and nobody waits")
}

// Eviction may take the entries and leave the queue.
func TestHeartbeatGivesNewEntriesAnExpiry(t *testing.T) {
	s := queued(t, "a")
	s.Del(queueKeys[2])
	s.join("b")
	s.heartbeat("a", "b")
	s.FastForward(6 * time.Second)
	require.Equal(t, k, s.Keys())
}

func TestJoinGivesEvictedEntriesAnExpiry(t *testing.T) {
	s := queued(t, "a")
	s.Del(queueKeys[2])
	require.Equal(t, 3, s.eval(lua.Wait, queueKeys, append(place("b", 1, 0, rest), 1)...).([]any)[0])
	require.Equal(t, 5*time.Second, s.TTL(queueKeys[2]))

	s.FastForward(3 * time.Second)
	require.Equal(t, 3, s.eval(lua.Wait, queueKeys, append(place("c", 1, 0, rest), 1)...).([]any)[0])
	require.Equal(t, 2*time.Second, s.TTL(queueKeys[2]), "the stall must still show")
}

// A release takes the first waiter off the queue, and puts it back if it has just rejoined. If it is the only one,
// that recreates the key.
func TestReleaseLeavesARejoinedWaiterWithAnExpiry(t *testing.T) {
	for name, c := range map[string]struct {
		others  []string
		evicted bool // the entries
		want    time.Duration
	}{
		"alone":           {want: 4 * time.Second},
		"before another":  {others: []string{"b"}, want: 4 * time.Second},
		"without entries": {evicted: true, want: 5 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			s := queued(t, c.others...)
			require.Equal(t, []any{4}, s.eval(lua.Wait, queueKeys, append(place("a", 2, 0, rest), 0, firstTicket-1)...))
			s.FastForward(time.Second)
			if c.evicted {
				s.Del(queueKeys[2])
			}
			require.Equal(t, 1, s.eval(lua.Release, queueKeys, "holder/0", "", "", "a", 2, rest))
			require.Equal(t, append([]string{"a"}, c.others...), s.c.ZRange(t.Context(), queueKeys[1], 0, -1).Val())
			require.Equal(t, c.want, s.TTL(queueKeys[1]))
		})
	}
}

func TestHeartbeatKeepsPlaces(t *testing.T) {
	s := queued(t, "dead", "b", "a")
	s.SetTime(noon.Add(1500 * time.Millisecond))
	s.FastForward(1500 * time.Millisecond)
	require.Equal(t, []any{"holder/0", 8500, 1}, s.heartbeat("b", "a"))
	require.Equal(t, 5*time.Second, s.TTL(queueKeys[1]))
	require.Equal(t, 5*time.Second, s.TTL(queueKeys[2]))
	s.SetTime(noon.Add(3 * time.Second))
	require.Equal(t, []any{1, "b", 5, "0"}, s.eval(lua.Release, queueKeys, "holder/0", ""))
	s.requireQueue("a")
}

func TestHeartbeatTakesNothing(t *testing.T) {
	s := queued(t, "a")
	s.Del("k")
	require.Equal(t, []any{"", -2, 0, 1, 3}, s.heartbeat("left", "a", "gone"))
	s.requireQueue("a")
	require.False(t, s.Exists("k"))
	s.FlushAll()
	require.Empty(t, s.heartbeat("a"))
	require.Empty(t, s.Keys())
}

func TestHeartbeatOfSeveralGroups(t *testing.T) {
	s := queued(t, "a")
	got := s.eval(lua.Heartbeat, append([]string{"l", "lq", "lw"}, queueKeys[:3]...), 2, 2000, rest, 2, "x", "y", 3, 700, rest, 1, "a")
	require.Equal(t, []any{[]any{}, []any{"holder/0", 10000, 0}}, got)
	require.Equal(t, "3 43200700 "+rest, s.HGet(queueKeys[2], "a"))
}

// A waiter that the releasing process names is served in its turn, on the terms that are named.
func TestHandOverToAKnownWaiter(t *testing.T) {
	s := queued(t, "a", "b")
	require.Equal(t, []any{1, "a", 1, "0"}, s.eval(lua.Release, queueKeys, "holder/0", "", "", "b", 4, "700 1"))
	require.Equal(t, []any{1, "b", 4, "43200000000"}, s.eval(lua.Release, queueKeys, "a", "", "", "b", 4, "700 1"))
	s.requireKey("k", "b", 700*time.Millisecond)
	require.Equal(t, 1, s.eval(lua.Release, queueKeys, "b", "", "", "without a place", 1, "700 0"))
}

func TestReleaseWithTwoKeys(t *testing.T) {
	s := queued(t, "a")
	require.Equal(t, 2, s.eval(lua.Release, queueKeys[:2], "holder/0"))
	s.Del(queueKeys[1])
	for _, c := range [][2]any{{other, -1}, {"holder/0", 1}, {"holder/0", 0}} {
		require.Equal(t, c[1], s.eval(lua.Release, queueKeys[:2], c[0]))
	}
}

func TestDeadWaiterAfterClockIsSetBack(t *testing.T) {
	for _, by := range []time.Duration{10 * time.Second, time.Hour} {
		s := queued(t, "dead", "a")
		s.SetTime(noon.Add(-by))
		s.heartbeat("a")
		require.Equal(t, []any{1, "a", 5, "0"}, s.eval(lua.Release, queueKeys, "holder/0", ""), by)
	}
}

func TestRead(t *testing.T) {
	s, longest := newServer(t), strings.Repeat("x", 256)
	s.put("k", longest+"and more", 0)
	withoutGet := strings.ReplaceAll(lua.Extend, "'GET'", "'FORBIDDEN'")
	require.Equal(t, -1, s.eval(withoutGet, k, longest, 1500), "a value that only begins like the owner's")
	s.put("k", longest, 0)
	require.Equal(t, 1, s.eval(withoutGet, k, longest, 1500))
	require.Equal(t, 1, s.eval(strings.ReplaceAll(lua.Extend, "'GETRANGE'", "'FORBIDDEN'"), k, longest, 1500))
}

// The list of places on a majority is shared with a release that writes it without a summary, in any order.
func TestListOfSlots(t *testing.T) {
	s := newServer(t)
	s.SetTime(noon)
	const group = "WithLimit/00000000-0000-0000-0000-000000000000.group"
	s.put("k", group, time.Minute)
	s.put("slots", "3:4:43209000 1:5:43199999 0:4:43202000 ", time.Minute)
	keys := []string{"slot", "k", "slots"}
	require.Equal(t, []any{1, "", 0, "nyyn", 4}, s.eval(lua.Slotted(lua.Take), keys, mine, 5000, 2, 4, "take"))
	s.requireKey("slots", "nynn/4=3, 0:4:43202000 2:4:43205000 3:4:43209000 ", 9*time.Second)
	s.eval(lua.Slotted(lua.Extend), keys, mine, 20000, 2, 4, "")
	s.requireKey("slots", "nynn/4=3, 0:4:43202000 3:4:43209000 2:4:43220000 ", 20*time.Second)
	s.eval(lua.Slotted(lua.Extend), keys, mine, 1000, 2, 4, "")
	s.requireKey("slots", "nynn/4=3, 2:4:43201000 0:4:43202000 3:4:43209000 ", 9*time.Second)
	s.eval(lua.Slotted(lua.GiveUp), keys, mine, "", 0, 2, 4, "")
	s.requireKey("slots", "nyyn/4=2, 0:4:43202000 3:4:43209000 ", 9*time.Second)
	s.requireKey("k", group, 9*time.Second)
}

func TestRenewSlots(t *testing.T) {
	s := newServer(t)
	s.SetTime(noon)
	s.put("k", "WithLimit/00000000-0000-0000-0000-000000000000.group", time.Minute)
	s.put("slots", "0:9:43201000 1:9:43208000 2:9:43201000 4:9:43201000 ", time.Minute)
	s.put("s0", "a", time.Second)
	s.put("s1", "b", 8*time.Second)
	s.put("s3", "not listed", time.Second)
	s.put("s4", other, time.Second)
	reply := s.eval(lua.RenewSlots, []string{"s0", "s1", "s2", "s3", "s4", "k", "slots"},
		"a", 5000, "b", 5000, "gone", 5000, "not listed", 5000, mine, 5000, 0, 9, 1, 9, 2, 9, 3, 9, 4, 9)
	require.Equal(t, []any{1, 2, 0, 0, -1}, reply)
	s.requireKey("slots", "nnyyn/9=3, 4:9:43201000 0:9:43205000 1:9:43208000 ", 8*time.Second)
	s.requireKey("s0", "a", 5*time.Second)
	require.False(t, s.Exists("s3"))
}
