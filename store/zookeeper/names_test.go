package zookeeper

import (
	"strings"
	"testing"
	"unicode/utf8"

	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast"
)

// No two names of locks, or of owners, are written the same, and the ensemble takes what is written.
func FuzzNames(f *testing.F) {
	long := strings.Repeat("long", 100)
	for _, s := range []string{"a", ".", "..", "a/b", "a,b", "%2C", "\x00", "\xff", "ü", long, long + "x"} {
		f.Add(s, "a%2fb")
		f.Add(s, long+"/y")
	}
	f.Fuzz(func(t *testing.T, a, b string) {
		require.Equal(t, a == b, nodeOf(a) == nodeOf(b))
		require.Equal(t, a == b, ticketOf(a) == ticketOf(b))
		require.Equal(t, a, unescape(escape(a)))
		_ = unescape(a)
		for _, name := range []string{nodeOf(a), ticketOf(a)} {
			require.True(t, utf8.ValidString(name))
			require.NotContains(t, name, "/")
			require.False(t, strings.HasPrefix(name, "."))
		}
		require.LessOrEqual(t, len(nodeOf(a)), maxName)
		read, ok := readTicket(ticketOf(a) + "0000000007")
		require.True(t, ok)
		require.Equal(t, ticket{name: ticketOf(a) + "0000000007", owner: ticketOf(a), n: 7}, read)
	})
}

// The names that exist must not change: others would not be kept out.
func TestNamesStay(t *testing.T) {
	for key, want := range map[string]string{
		"order:1": "order:1", "a/b c": "a%2Fb%20c", "..": "%2E.", "Zoë": "Zo%C3%AB", "a_B-c.d@e+f=g~": "a_B-c.d@e+f=g%7E",
		strings.Repeat("x", 201): strings.Repeat("x", 135) + "~" + "84a0678c90937f5dcf9994d5866668da6b995109c8ad845410559b48a4ecafed",
	} {
		require.Equal(t, want, nodeOf(key))
	}
	require.Equal(t, "web-1,5f2b,", ticketOf("web-1/5f2b"))
}

// Names of nodes that others have made are none of ours; holders' names come back as they were.
func TestTickets(t *testing.T) {
	for _, name := range []string{"", "x", "lock-0000000001", ",", "a,b", "a,99999999999"} {
		_, ok := readTicket(name)
		require.False(t, ok, name)
	}
	for owner, want := range map[string]string{"a/1": "a", "a, b%/1": "a, b%", "a": "a", "a/b/1": "a/b"} {
		read, _ := readTicket(ticketOf(owner) + "0000000001")
		require.Equal(t, want, read.holder())
	}
}

// What no server and no root can be is refused, in words that say what to write instead.
func TestNewRefuses(t *testing.T) {
	for _, server := range []string{"", "zk-1:2181,zk-2:2181", "zk-1,zk-2", "zk-1:2181/locks", "zk-1/locks", "::1", "[::1", " zk-1:2181", "zk-1:", "zk-1:99999"} {
		_, err := New([]string{"zk-0", server})
		require.ErrorIs(t, err, holdfast.ErrInvalid, server)
		require.ErrorContains(t, err, "WithRoot")
	}
	for _, root := range []string{"", "x", "/", "/a/", "/a//b", "/a/../b", "/./a", "/a\x00", "/zookeeper", "/zookeeper/x"} {
		_, err := New([]string{"zk-0"}, WithRoot(root))
		require.ErrorIs(t, err, holdfast.ErrInvalid, root)
	}
	for _, root := range []string{"/a", "/a/b..c/.d", "/zookeepers", "/Zoë"} {
		require.True(t, isRoot(root), root)
	}
}

func TestAddresses(t *testing.T) {
	for server, want := range map[string]string{
		"zk-1": "zk-1:2181", "zk-1:2182": "zk-1:2182", "10.0.0.1": "10.0.0.1:2181", ":2181": ":2181",
		"[::1]": "[::1]:2181", "[::1]:2182": "[::1]:2182", "[fe80::1%eth0]": "[fe80::1%eth0]:2181",
	} {
		address, ok := addressOf(server)
		require.True(t, ok, server)
		require.Equal(t, want, address)
	}
}
