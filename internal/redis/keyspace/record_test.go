package keyspace

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestMigratingSlots(t *testing.T) {
	const nodes = "b2 127.0.0.1:2@3 master - 0 0 2 connected 0-6 [5->-a1]\n" +
		"a1 127.0.0.1:1@2 myself,master - 0 0 1 connected 7-16383 [5-<-b2] [7->-b2] [3300->-b2]\n"
	require.Equal(t, []int{7, 3300}, MigratingSlots("lock:", nodes))
	require.Equal(t, []int{3300}, MigratingSlots("{b}:", nodes))
	require.Empty(t, MigratingSlots("{a}:", nodes))
}

func TestRecordOnNode(t *testing.T) {
	const other = "b2 127.0.0.1:2@3 master - 0 0 2 connected 0-99\n"
	nodes := func(slots string) string {
		return other + "a1 127.0.0.1:1@2 myself,master - 0 0 1 connected " + slots + "\n"
	}
	for slots, want := range map[string]int{
		"100-16383":                 100,
		"9000 200-300":              200,
		"200-300 [200->-b2]":        201,
		"200-300 [150-<-b2]":        200,
		"16383 garbage 99999-99999": 16383,
	} {
		key := RecordOnNode("lock:", nodes(slots))
		require.Regexp(t, `^lock:holdfast:primary:\{\d+\}$`, key)
		require.Equal(t, want, Slot(key), slots)
	}
	require.Equal(t, "a1", NodeID(nodes("")))
	require.Empty(t, RecordOnNode("lock:", nodes("")))
	require.Empty(t, RecordOnNode("lock:", other))
	require.Empty(t, RecordOnNode("{", nodes("100")))
	require.Equal(t, "{b}:holdfast:primary", RecordOnNode("{b}:", nodes("3300")))
	require.Empty(t, RecordOnNode("{b}:", nodes("3301")))
}
