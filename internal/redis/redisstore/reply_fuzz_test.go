package redisstore

import (
	"errors"
	"fmt"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast/store"
)

// A reply, whole or cut short, grants a lock only if it says so, and a fenced lock only with a positive token.
func FuzzGrant(f *testing.F) {
	f.Add(int64(1), "17", int64(0), uint8(3), true)
	f.Add(int64(2), "0", int64(500), uint8(3), false)
	f.Add(int64(1), "0", int64(0), uint8(2), true)
	f.Add(int64(0), "worker/abc", int64(-1), uint8(3), false)
	f.Add(int64(-1), "", int64(9e15), uint8(3), false)
	f.Add(int64(1), "17", int64(0), uint8(0), false)
	f.Fuzz(func(t *testing.T, code int64, text string, pttl int64, length uint8, fenced bool) {
		reply := []any{code, text, pttl}[:length%4]
		g, err := grant("key", fenced, reply, nil)

		held, isHeld := errors.AsType[*store.HeldError](err)
		require.Equal(t, len(reply) > 0 && (code == 0 || code == -1), isHeld)
		if isHeld && len(reply) == 3 {
			require.Equal(t, pttl < 0, held.TTL < 0, "only a key without expiry has a negative TTL")
		}

		token, notNumber := strconv.ParseInt(text, 10, 64)
		granted := len(reply) >= 2 && (code == 1 || code == 2) && notNumber == nil && (token > 0 || !fenced)
		require.Equal(t, granted, err == nil)
		if !granted {
			require.Zero(t, g)
			return
		}
		require.EqualValues(t, token, g.Token)
		require.Equal(t, code == 2, g.Left > 0)
		require.LessOrEqual(t, g.Left.Milliseconds(), max(pttl, 1), "the lease is trusted for longer than it lasts")
	})
}

// The queue uses Missing as indexes into its batch, so no reply may put one out of range.
func FuzzHeartbeatReply(f *testing.F) {
	f.Add(uint8(2), "worker/abc", int64(500), []byte{0, 2})
	f.Add(uint8(1), "", int64(-2), []byte{1, 0, 2, 255})
	f.Add(uint8(3), "", int64(0), []byte{})
	f.Fuzz(func(t *testing.T, owners uint8, value string, pttl int64, rest []byte) {
		reply := []any{value, pttl}
		for _, b := range rest {
			reply = append(reply, int64(int8(b)))
		}
		kept := readKept(int(owners), reply, nil)
		require.NoError(t, kept.Err)
		for _, i := range kept.Missing {
			require.True(t, i >= 0 && i < int(owners), "index %d of %d owners", i, owners)
		}
		if len(rest) == 0 {
			require.Len(t, kept.Missing, int(owners), "a short reply confirms no waiter")
			return
		}
		require.Equal(t, pttl != -2, kept.Held != nil)
	})
}

// A waiter's entry counts only until its deadline, and for no longer than a waiter may ask.
func FuzzWaiterEntry(f *testing.F) {
	now := time.UnixMilli(1_700_000_000_000)
	f.Add("1 1700000001000 500 1+20+2:a,b%2C PUBLISH channel", 1_699_999_999_000.0)
	f.Add("1 1699999999999 500 0", 1e300)
	f.Add("1 9223372036854775807 500 0+0+1", -1.0)
	f.Add("", 0.0)
	f.Fuzz(func(t *testing.T, entry string, ticket float64) {
		waiter, alive := readWaiter("worker/abc", ticket, entry, now)
		if !alive {
			return
		}
		deadline, err := strconv.ParseInt(strings.Split(entry, " ")[1], 10, 64)
		require.NoError(t, err)
		require.WithinRange(t, time.UnixMilli(deadline), now, now.Add(time.Minute))
		require.GreaterOrEqual(t, waiter.Waited, time.Duration(0))
		require.NotContains(t, waiter.Holds, "")
	})
}

// The keys that a waiter holds come back from its entry as they were, whatever bytes they have.
func FuzzHolds(f *testing.F) {
	f.Add("order:1", "a, b%2C:\x00\xff")
	f.Add(":", strings.Repeat("k", maxHolds))
	f.Fuzz(func(t *testing.T, first, second string) {
		if first == "" || second == "" {
			t.Skip("no lock has an empty key")
		}
		now := time.UnixMilli(1_700_000_000_000)
		keys := []string{first, second}
		entry := fmt.Sprintf("1 %d 500 0%s PUBLISH channel", now.UnixMilli(), Holds(keys))
		waiter, alive := readWaiter("worker/abc", 0, entry, now)
		require.True(t, alive)
		for i, key := range waiter.Holds {
			require.Equal(t, keys[i], key)
		}
		if 3*len(first+second) < maxHolds-2 { // escaping triples the length at most
			require.Len(t, waiter.Holds, 2)
		}
	})
}
