package lua_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast/lua"
)

// census is a record in which Lockers count themselves, on a clock that the test moves.
type census struct {
	*server
	now    time.Time
	grace  time.Duration
	rounds map[int]int64 // These are the rounds in which the Lockers were last counted.
}

func newCensus(t *testing.T, grace time.Duration) *census {
	c := &census{server: newServer(t), now: time.Unix(1_800_000_000, 0), grace: grace, rounds: make(map[int]int64)}
	c.HSet("record", "since", "1")
	return c
}

// count lets some time pass, counts the first n Lockers, and returns the size that the last is told.
func (c *census) count(after time.Duration, n int) (size int) {
	c.now = c.now.Add(after)
	c.SetTime(c.now)
	for i := range n {
		reply, err := c.c.Eval(c.t.Context(), lua.Count, []string{"record"}, c.grace.Milliseconds(), c.rounds[i]).Int64Slice()
		require.NoError(c.t, err)
		size, c.rounds[i] = int(reply[0]), reply[1]
	}
	return size
}

func TestCount(t *testing.T) {
	c := newCensus(t, 3*time.Second)
	require.Equal(t, 5, c.count(0, 5))
	require.Equal(t, 6, c.count(12*time.Second, 6), "each counts once in a round")
	require.Equal(t, 6, c.count(time.Second, 3), "the next round may be incomplete")
	require.Equal(t, 3, c.count(13*time.Second, 2), "the fleet has shrunk")
	require.Equal(t, 1, c.count(time.Minute, 1), "an old count is forgotten")
	require.Equal(t, 4, c.count(0, 4))
	require.Equal(t, 2, c.count(-time.Hour, 2), "the clock was set back")
}

func TestRoundsOfACountGrowWithTheGracePeriod(t *testing.T) {
	c := newCensus(t, time.Minute)
	c.count(0, 5)
	round := c.rounds[0]
	require.Equal(t, 5, c.count(79*time.Second, 1))
	require.Equal(t, round, c.rounds[0])
}

func TestCountCreatesNoRecord(t *testing.T) {
	s := newServer(t)
	require.Empty(t, s.eval(lua.Count, []string{"record"}, 3000, 0))
	require.Empty(t, s.Keys())
}
