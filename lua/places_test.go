package lua_test

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast/lua"
)

var noon = time.Unix(43200, 0)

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
