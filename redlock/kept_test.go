package redlock

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast"
)

func TestRefusalSaysThatAKeyIsOnlyKept(t *testing.T) {
	virtualCase(t, "three servers", 3, func(t *testing.T, x *fleet) {
		l := x.direct()
		require.NoError(t, l.Do(t.Context(), "k", succeed, holdfast.WithMinHold(5*time.Second)))
		for _, wait := range []time.Duration{0, time.Second} {
			err := l.Do(t.Context(), "k", succeed, holdfast.WithWait(wait))
			require.ErrorContains(t, err, "its key is kept for another")
		}
	})
}
