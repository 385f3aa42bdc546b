package identity

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func TestOwnersAreUnique(t *testing.T) {
	seen := map[string]bool{}
	for range 1000 {
		owner := NewOwner(strings.Repeat("h", MaxHolder))
		require.Regexp(t, `^h{128}/[0-9a-f]{8}-[0-9a-f]{4}-7[0-9a-f]{3}-[89ab][0-9a-f]{3}-[0-9a-f]{12}$`, owner)
		require.False(t, seen[owner])
		seen[owner] = true
		require.Equal(t, strings.Repeat("h", MaxHolder), Holder(owner))
	}
}

func TestOnlyMarkedOwnersHaveTheMark(t *testing.T) {
	marked := NewMarkedOwner("h")
	require.True(t, IsMarked(marked) && IsMarked(marked+".2:7"))
	require.NotZero(t, Created(marked))
	for range 50_000 { // one in 4,096 would have it by chance
		require.False(t, IsMarked(NewOwner("h")))
	}
}

func TestOwnerCarriesItsTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		time.Sleep(1234 * time.Millisecond)
		owner := NewOwner("h")
		for _, suffix := range []string{"", WithoutQueueSuffix, KeptSuffix, ".2:7"} {
			require.True(t, Created(owner+suffix).Equal(time.Now()), suffix)
		}
	})
	for _, other := range []string{"", "h/x", "host-1-ab/16fd2706-8baf-433b-82eb-8c7fada847da"} {
		require.Zero(t, Created(other), other)
	}
}

func TestValuesOfOthers(t *testing.T) {
	for value, want := range map[string]string{
		"": "",
		"host-1-ab/16fd2706-8baf-433b-82eb-8c7fada847da":          "host-1-ab",
		"host-1-ab/16fd2706-8baf-433b-82eb-8c7fada847da.2:7.kept": "host-1-ab",
		"host-1-ab/16fd2706-8baf-433b-82eb-8c7fada847da#7":        "host-1-ab",
		"a/b":                         "a/b",
		"q8Zr/0Xc1vN5+kLw3eTy9A==":    "q8Zr/0Xc1vN5+kLw3eTy9A==",
		strings.Repeat("x", MaxOwner): strings.Repeat("x", MaxOwner),
		"/x":                          "/x",
		"a value of another form":     "a value of another form",
	} {
		require.Equal(t, want, Holder(value))
	}
	long := make([]byte, 3*MaxHolder)
	for i := range long {
		long[i] = "я"[i%2]
	}
	require.LessOrEqual(t, len(Holder(string(long[1:]))), MaxOwner)
}

func TestIsForeign(t *testing.T) {
	const id = "/16fd2706-8baf-433b-82eb-8c7fada847da"
	for _, name := range []string{"web-1", `job "a" of team=b`, strings.Repeat("x", MaxHolder)} {
		for _, suffix := range []string{"", ".0", ".2:7", ".kept", ".0.detached", ":0.kept", ".group", ".3.kept.group", "#7", "@node-a.kept", "/7", "@db.example", "#YQ==", ";7"} {
			require.False(t, IsForeign(name+id+suffix), suffix)
			require.Equal(t, name, Holder(name+id+suffix))
		}
	}
	for _, value := range []string{
		"hunter2",
		"user=alice password=hunter2 img" + id + ".png",
		"hunter2" + id + ".png",
		"hunter2" + id + "/thumb",
		"hunter2" + id + "?size=1",
		"password=hunter2 img" + id + " user=alice",
		"{'token': 'hunter2', 'avatar': 'img" + id + "'}",
		`{"token":"hunter2","avatar":"img` + id + `"}`,
		strings.Repeat("hunter2", MaxOwner) + id,
	} {
		require.True(t, IsForeign(value), value)
	}
}
