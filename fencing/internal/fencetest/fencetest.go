// Package fencetest has what the tests of the stores for fencing.Write share.
package fencetest

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast/fencing"
)

// Set is a change that replaces the data.
func Set(text string) func([]byte) ([]byte, error) {
	return func([]byte) ([]byte, error) { return []byte(text), nil }
}

// Append is a change that adds to the data.
func Append(text string) func([]byte) ([]byte, error) {
	return func(data []byte) ([]byte, error) { return append(slices.Clip(data), text...), nil }
}

// Read returns an object.
func Read(t *testing.T, s fencing.Versioned, name string) fencing.Object {
	t.Helper()
	o, err := s.Read(t.Context(), name)
	require.NoError(t, err)
	return o
}

// RequireData asserts what an object holds.
func RequireData(t *testing.T, s fencing.Versioned, name, want string) {
	t.Helper()
	require.Equal(t, want, string(Read(t, s, name).Data))
}

// Versioned tests an empty store. open returns a handle of it, as another process would have. names are
// unusual ones that it must tell apart.
func Versioned(t *testing.T, open func() fencing.Versioned, names ...string) {
	t.Run("versions", func(t *testing.T) { versions(t, open()) })
	t.Run("stale tokens", func(t *testing.T) { staleTokens(t, open(), open()) })
	t.Run("Enter changes the version", func(t *testing.T) { enterChangesVersion(t, open()) })
	t.Run("writers with one token", func(t *testing.T) {
		require.Equal(t, writers*writes, concurrentWriters(t, open, "one", func(fencing.Token) fencing.Token { return 1 }))
	})
	t.Run("writers with growing tokens", func(t *testing.T) {
		var granted atomic.Int64
		concurrentWriters(t, open, "growing", func(last fencing.Token) fencing.Token {
			if last == 0 || rand.N(3) == 0 {
				return fencing.Token(granted.Add(1))
			}
			return last
		})
	})
	t.Run("names", func(t *testing.T) {
		for _, name := range names {
			require.NoError(t, fencing.Write(t.Context(), open(), name, 1, Set(name)), "%q", name)
		}
		for _, name := range names {
			RequireData(t, open(), name, name)
		}
	})
}

func versions(t *testing.T, s fencing.Versioned) {
	ctx := t.Context()
	require.Zero(t, Read(t, s, "o"))
	data := "line\n\x00\xff" + strings.Repeat("x", 1<<16)
	want := fencing.Object{Data: []byte(data), Claim: fencing.Claim{Token: 1<<62 + 1, Owner: "h/ä"}, Stamp: "s"}
	require.NoError(t, s.WriteIf(ctx, "o", want))
	require.ErrorIs(t, s.WriteIf(ctx, "o", want), fencing.ErrConflict, "there is one")
	o := Read(t, s, "o")
	require.NotEmpty(t, o.Version)
	want.Version = o.Version
	require.Equal(t, want, o)
	o.Data, o.Stamp = nil, "t"
	require.NoError(t, s.WriteIf(ctx, "o", o))
	require.ErrorIs(t, s.WriteIf(ctx, "o", o), fencing.ErrConflict, "its version has gone")
	o = Read(t, s, "o")
	require.NoError(t, s.WriteIf(ctx, "o", o))
	require.ErrorIs(t, s.WriteIf(ctx, "o", o), fencing.ErrConflict, "the same data are another version")
	require.ErrorContains(t, fencing.Enter(ctx, s, "bad", 1, fencing.By("a\xff")), "UTF-8")
}

func staleTokens(t *testing.T, s, other fencing.Versioned) {
	ctx := t.Context()
	require.NoError(t, fencing.Enter(ctx, s, "s", 2, fencing.By("me")))
	require.Equal(t, &fencing.StaleError{Resource: "s", Token: 1, Seen: 2}, fencing.Write(ctx, s, "s", 1, Set("late")))
	require.ErrorIs(t, fencing.Write(ctx, s, "s", 2, Set("twin"), fencing.By("you")), fencing.ErrStale)
	require.NoError(t, fencing.Write(ctx, s, "s", 2, Set("a\n"), fencing.By("me")))
	require.NoError(t, fencing.Write(ctx, s, "s", 2, Append("b\x00")))
	require.ErrorIs(t, fencing.Write(ctx, s, "s", 1, Set("late")), fencing.ErrStale)
	require.ErrorIs(t, fencing.Write(ctx, s, "s", 2, Set("twin"), fencing.By("you")), fencing.ErrStale, "the owner stays")
	RequireData(t, other, "s", "a\nb\x00")
	require.Equal(t, fencing.Claim{Token: 2, Owner: "me"}, Read(t, other, "s").Claim)

	require.NoError(t, fencing.Write(ctx, s, "s", 1<<63-1, Set("")))
	RequireData(t, s, "s", "")
	require.Equal(t, fencing.Token(1<<63-1), Read(t, s, "s").Claim.Token)
}

// A new holder that enters changes no data, and yet an old holder's write, which has read
// before, comes too late: the mark is part of what the version is made of.
func enterChangesVersion(t *testing.T, s fencing.Versioned) {
	ctx := t.Context()
	require.NoError(t, fencing.Write(ctx, s, "e", 1, Set("data")))
	err := fencing.Write(ctx, s, "e", 1, func([]byte) ([]byte, error) {
		require.NoError(t, fencing.Enter(ctx, s, "e", 2)) // while the old one computes
		return []byte("late"), nil
	})
	require.ErrorIs(t, err, fencing.ErrStale)
	RequireData(t, s, "e", "data")
}

const writers, writes = 8, 10

// concurrentWriters append their tokens to an object. For any interleaving no write is lost, the tokens never go
// down, and the highest gets through. It returns how many writes were accepted.
func concurrentWriters(t *testing.T, open func() fencing.Versioned, name string, next func(last fencing.Token) fencing.Token) int {
	var wg sync.WaitGroup
	var accepted atomic.Int64
	tokens := make([]fencing.Token, writers)
	for i := range tokens {
		s := open()
		wg.Go(func() { // ends with its writes
			for range writes {
				tokens[i] = next(tokens[i])
				err := fencing.Write(t.Context(), s, name, tokens[i], Append(fmt.Sprintf("%03d ", tokens[i])))
				if !errors.Is(err, fencing.ErrStale) && assert.NoError(t, err) {
					accepted.Add(1)
				}
			}
		})
	}
	wg.Wait()
	log := strings.Fields(string(Read(t, open(), name).Data))
	require.Len(t, log, int(accepted.Load()))
	require.IsNonDecreasing(t, log)
	require.Contains(t, log, fmt.Sprintf("%03d", slices.Max(tokens)))
	return len(log)
}
