package queue

import (
	"fmt"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast/internal/leaktest"
)

func TestMain(m *testing.M) { leaktest.Main(m) }

const writer, reader, place = "kind=exclusive", "kind=shared", "kind=limit&limit=4&places=1"

// of returns a queue with the tokens 1, 2, and so on.
func of(texts ...string) (q Queue) {
	for i, text := range texts {
		q = append(q, Parse(text, int64(i+1)))
		q[i].Name = fmt.Sprint(i)
	}
	return q
}

func texts(changes []Entry) (all []string) {
	for _, e := range changes {
		all = append(all, e.Text())
	}
	return all
}

// These texts are stored, so they must stay readable.
func TestText(t *testing.T) {
	known := []string{writer + "&token=7&announcement=a%26b+%0A", reader + "&granted&token=7", "kind=limit&limit=20&places=2&slots=0,3&granted&token=17"}
	require.Equal(t, known, texts(of(known...)))
	for _, text := range []string{"", "left", "%", "kind=other", "kind=limit", place + "&granted", place + "&granted&slots=1,2", reader + "&token=-1"} {
		require.Equal(t, Entry{Token: 5, Opaque: true}, Parse(text, 5), text)
	}
}

func TestGrants(t *testing.T) {
	const wide = "kind=limit&limit=9&places=2"
	require.Equal(t, []string{wide + "&slots=0,2&granted&token=2"}, texts(of(place+"&granted&slots=1", wide, wide, place).Grants()))
	require.Equal(t, []string{reader + "&granted&token=1"}, texts(of(reader+"&granted", reader, "", reader).Grants()))
	require.Empty(t, of("", reader).Grants())
	require.Empty(t, of(reader+"&granted", place).Grants())
}

func TestShare(t *testing.T) {
	require.Equal(t, []string{writer + "&token=3", reader + "&granted&token=2"}, texts(of(writer, writer, writer+"&token=4").Share(true)))
	require.Len(t, of(writer, "").Share(false), 1)
	require.Len(t, of(writer, reader, "").Share(true), 1)
	changes := of(writer, "", "").Share(true)
	require.Len(t, changes, 2, "one that is deleted leaves a gap")
	require.True(t, changes[0].Opaque)

	writers := slices.Repeat([]string{writer}, 3*maxChanges)
	for q := of(writers...); !q[0].Shared; {
		changes := q.Share(true)
		require.LessOrEqual(t, len(changes), maxChanges)
		for _, e := range changes {
			q[q.Index(e.Name)] = e
		}
		for i, e := range q[1:] {
			require.Greater(t, e.Token, q[i].Token)
		}
	}
}
