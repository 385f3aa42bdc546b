package failover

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
		writes := []Write{
			{Kind: Left, Key: "a", Owner: "me/1", Limit: 300, Places: 2},
			{Kind: RecordedTick, Key: strings.Repeat("k", 64<<10), Value: -1, Keep: time.Hour},
			{Kind: DrewToken, Key: "\x00", Value: 1 << 62},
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

func TestJournalKeepsAReleaseForItsMinHold(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var j journal
		kept := Write{Kind: Left, Key: "kept", Keep: time.Second, Value: int64(clock.Now().Add(time.Minute))}
		j.add(kept)
		time.Sleep(time.Minute - time.Second)
		j.forgetBefore(clock.Now())
		require.Equal(t, []Write{kept}, slices.Collect(j.recent()))
		time.Sleep(2 * time.Second)
		require.Empty(t, slices.Collect(j.recent()))
	})
}

func TestJournalKeepsAReleaseForItsTTL(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var j journal
		long := Write{Kind: Released, Key: "long", Keep: time.Minute}
		j.add(long)
		j.add(Write{Kind: Released, Key: "short", Keep: time.Second})
		time.Sleep(20 * time.Second)
		j.forgetBefore(clock.Now())
		j.startExpiry()
		require.Equal(t, []Write{long}, slices.Collect(j.recent()))
		time.Sleep(time.Minute)
		require.Empty(t, slices.Collect(j.recent()))
		require.Zero(t, j.size)
	})
}

func TestMoveIsNotForgottenBeforeTheOneThatItReverses(t *testing.T) {
	now := clock.Now()
	attach, undo := Write{Kind: Moved, Value: int64(now.Add(time.Hour))}, Write{Kind: Moved}
	require.GreaterOrEqual(t, undo.neededUntil(now), attach.neededUntil(now))
}

func TestJournalIsBounded(t *testing.T) {
	var j journal
	w := Write{Kind: Released, Key: "lock:order:1234567", Owner: "host-1234-abcd/01a2b228-1d2d-772a-a096-72df19582277"}
	require.Zero(t, testing.AllocsPerRun(300_000, func() {
		w.Value++
		j.add(w)
	}))
	require.LessOrEqual(t, j.size, journalSize)
	kept := slices.Collect(j.recent())
	require.InDelta(t, 100_000, len(kept), 10_000)
	require.Equal(t, w, kept[len(kept)-1])
}

func TestSortByUrgency(t *testing.T) {
	release := func(key, owner string) Write { return Write{Kind: Released, Key: key, Owner: owner} }
	minHold := Write{Kind: Released, Key: "kept", Owner: "me/9", Value: 5000}
	token := func(n int64) Write { return Write{Kind: DrewToken, Key: "k", Value: n} }
	tick := func(key string, n int64) Write { return Write{Kind: RecordedTick, Key: key, Value: n} }
	forget := func(key string, from int64) Write { return Write{Kind: ForgotTick, Key: key, Value: from} }
	for name, c := range map[string]struct{ journal, want []Write }{
		"the greatest token": {[]Write{token(7), token(6)}, []Write{token(7)}},
		"the latest tick":    {[]Write{tick("j", 5), tick("j", 4), forget("j", 6)}, []Write{tick("j", 5)}},
		"a forgotten tick":   {[]Write{tick("j", 5), forget("j", 5)}, nil},
		"a tick after that":  {[]Write{tick("j", 5), forget("j", 3), tick("j", 2)}, []Write{tick("j", 2)}},
		"the order": {
			[]Write{release("held", "me/1"), release("kept", "me/2"), release("a", "me/3"), minHold, release("b", "me/4"), tick("j", 1)},
			[]Write{tick("j", 1), release("kept", "me/2"), release("held", "me/1"), minHold, release("b", "me/4"), release("a", "me/3")},
		},
	} {
		t.Run(name, func(t *testing.T) {
			require.Equal(t, c.want, sortByUrgency(c.journal, map[string]bool{"held": true}))
		})
	}
}
