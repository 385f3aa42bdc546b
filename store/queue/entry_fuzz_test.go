package queue

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast/fencing"
)

// Any stored text is either opaque, and so exclusive, or a consistent entry that survives being written again.
func FuzzParse(f *testing.F) {
	for _, seed := range []string{
		"kind=exclusive&announcement=a%3A80", "kind=shared&granted", "kind=limit&limit=20&places=2&slots=0,3&granted&token=17",
		"kind=limit&limit=1&places=2", "kind=exclusive&description=%7B%7D&holds=a&holds=b%26&session=40s&since=17", "worker/abc", "",
	} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, text string) {
		const created = 5
		e := Parse(text, created)
		if e.Opaque {
			require.Equal(t, Entry{Token: created, Opaque: true}, e)
			return
		}
		require.GreaterOrEqual(t, e.Token, fencing.Token(0))
		require.LessOrEqual(t, e.Places, e.Limit)
		if e.Granted {
			require.Len(t, e.Slots, e.Places)
		}
		require.Equal(t, e, Parse(e.Text(), int64(e.Token)))
	})
}
