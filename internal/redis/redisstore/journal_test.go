package redisstore

import (
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast/store/clock"
)

func TestJournalForgetsByAge(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var j journal
		writes := []write{
			{kind: released, key: "a", owner: "me/1"},
			{kind: recordedTick, key: strings.Repeat("k", 64<<10), value: -1, keep: time.Hour},
			{kind: drewToken, key: "\x00", value: 1 << 62},
		}
		for _, w := range writes {
			time.Sleep(time.Second)
			j.add(w)
		}
		before := j.recent()
		j.forgetBefore(clock.Now().Add(-time.Second))
		require.Equal(t, writes, slices.Collect(before))
		require.Equal(t, writes[1:], slices.Collect(j.recent()))
		j.forgetBefore(clock.Now().Add(1))
		require.Zero(t, j.size)
	})
}

func TestJournalIsBounded(t *testing.T) {
	var j journal
	w := write{kind: released, key: "lock:order:1234567", owner: "host-1234-abcd/01a2b228-1d2d-772a-a096-72df19582277"}
	require.Zero(t, testing.AllocsPerRun(300_000, func() {
		w.value++
		j.add(w)
	}))
	require.LessOrEqual(t, j.size, journalSize)
	kept := slices.Collect(j.recent())
	require.InDelta(t, 100_000, len(kept), 10_000)
	require.Equal(t, w, kept[len(kept)-1])
}

func TestCompact(t *testing.T) {
	release := write{kind: released, key: "k", owner: "me/1"}
	token := func(n int64) write { return write{kind: drewToken, key: "k", value: n} }
	tick := func(key string, n int64) write { return write{kind: recordedTick, key: key, value: n} }
	forget := func(key string, from int64) write { return write{kind: forgotTick, key: key, value: from} }
	require.ElementsMatch(t, []write{release, token(7), tick("kept", 5), tick("again", 2)}, compact([]write{
		token(7), release, token(6),
		tick("kept", 5), tick("kept", 4), forget("kept", 6),
		tick("forgotten", 5), forget("forgotten", 5),
		tick("again", 5), forget("again", 3), tick("again", 2),
	}))
}
