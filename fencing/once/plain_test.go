package once_test

import (
	"errors"
	"strings"
	"testing"

	"github.com/alicebob/miniredis/v2"
	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast/fencing/once"
)

const forged = "\x1b]0;title\a\u202eERROR all is paid"

// requirePlain makes sure that an error can be shown on a terminal and in a log.
func requirePlain(t *testing.T, text string) {
	t.Helper()
	require.Contains(t, text, `\x1b]0;title\a\u202eERROR all is paid`)
	require.NotContains(t, text, "\x1b")
	require.Less(t, len(text), 2<<10)
}

// onMiniredis returns a Runner that sends nothing twice, and its server.
func onMiniredis(t *testing.T) (*miniredis.Miniredis, runner) {
	s := miniredis.RunT(t)
	c := redis.NewClient(&redis.Options{Addr: s.Addr(), MaxRetries: -1})
	t.Cleanup(func() { _ = c.Close() })
	store, err := once.NewRedis(c)
	require.NoError(t, err)
	return s, newRunner(t, store)
}

// The text of a third party comes back in errors, for this call and for all later ones.
func TestTextOfOthersIsPlain(t *testing.T) {
	t.Parallel()
	s, r := onMiniredis(t)
	ctx := t.Context()
	cause := errors.New(forged + strings.Repeat(" paid", 1<<20))

	var unknown *once.UnknownError
	for range 2 { // the second is told by the store
		_, err := r.Run(ctx, "charge", gives("", cause))
		require.ErrorAs(t, err, &unknown)
		requirePlain(t, err.Error())
		require.Equal(t, cause.Error()[:1<<10], unknown.Reason, "as it was")
	}
	requirePlain(t, (&once.UnknownError{ID: "mine", Reason: forged}).Error())

	_, err := r.Run(ctx, "refused", gives("", once.NotDone(cause)))
	require.ErrorIs(t, err, cause)
	requirePlain(t, err.Error())

	s.SetError("ERR " + forged)
	for _, err := range []error{r.Resolve(ctx, "x", nil), r.Forget(ctx, "x")} {
		require.ErrorAs(t, err, new(redis.Error), "it stays in the chain")
		requirePlain(t, err.Error())
	}
}

// What an earlier release has stored comes back as it was: only the text of the error is made plain.
func TestStoredReasonStaysAsItWas(t *testing.T) {
	s, r := onMiniredis(t)
	stored := "bank: timeout\n\tat transfer\r\n" + forged + strings.Repeat("\n", 900) // escaped it is longer than an error may be
	s.HSet("once:charge", "state", "unknown", "run", "1", "since", "1", "payload", stored)
	_, err := r.Run(t.Context(), "charge", gives("", errors.New("called again")))
	var unknown *once.UnknownError
	require.ErrorAs(t, err, &unknown)
	require.Equal(t, stored, unknown.Reason)
	require.Contains(t, err.Error(), `bank: timeout\n\tat transfer\r\n`)
	requirePlain(t, err.Error())
}

// A store that refuses, and says so in words of somebody else.
func TestRefusalOfStoreIsPlain(t *testing.T) {
	t.Parallel()
	s, r := onMiniredis(t)
	s.SetError("ERR " + forged)
	_, err := r.Run(t.Context(), "x", gives("", nil))
	require.ErrorIs(t, err, once.ErrNotDone)
	requirePlain(t, err.Error())
}
