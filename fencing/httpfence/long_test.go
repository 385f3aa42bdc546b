package httpfence_test

import (
	"encoding/json"
	"io"
	"net/http"
	"strings"
	"testing"
	"testing/iotest"

	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast/fencing"
	"github.com/holdfast-go/holdfast/fencing/httpfence"
)

// A refusal stays one, however long the name of its resource is; the name in the answer is cut.
func TestRefusalWithLongName(t *testing.T) {
	c := serve(t, guarded(t, ignore))
	for _, part := range []string{"x", "%01", "%FF", "%E9%8D%B5", "%22"} {
		path := "/order/" + strings.Repeat(part, 200<<10/len(part))
		c.expect(token(t, 9), 200, "PUT", path)
		r := c.expect(token(t, 8), 409, "PUT", path)
		var stale *fencing.StaleError
		require.ErrorAs(t, httpfence.ErrorOf(r), &stale, "%q", part)
		require.Equal(t, []fencing.Token{8, 9}, []fencing.Token{stale.Token, stale.Seen})
		require.True(t, strings.HasPrefix(stale.Resource, "/order/"))
		text, err := io.ReadAll(r.Body)
		require.NoError(t, err)
		require.Less(t, len(text), 16<<10)
	}
}

// answered is a response of another server.
func answered(status int, body io.Reader) *http.Response {
	header := http.Header{"Content-Type": {"application/problem+json"}}
	return &http.Response{StatusCode: status, Header: header, Body: io.NopCloser(body)}
}

// Another service may send the whole name, of which not all is read. What cannot be read to its
// end is a refusal, too.
func TestRefusalWithoutEnd(t *testing.T) {
	const stale, missing = "urn:holdfast:problem:stale-fencing-token", "urn:holdfast:problem:fencing-token-required"
	long, err := json.Marshal(map[string]any{ // sorted by name
		"detail": "stale", "status": 409, "type": stale, "x": map[string]any{"resource": strings.Repeat("x", 1<<20)}})
	require.NoError(t, err)
	r := answered(409, strings.NewReader(string(long)))
	require.ErrorIs(t, httpfence.ErrorOf(r), fencing.ErrStale)
	text, err := io.ReadAll(r.Body)
	require.NoError(t, err)
	require.Equal(t, len(long), len(text), "the body can be read again")

	cut := io.MultiReader(strings.NewReader(`{"type":"`+stale+`","token":8,"seen":9,"title":"The`), iotest.ErrReader(io.ErrUnexpectedEOF)) // as a lost connection
	require.Equal(t, &fencing.StaleError{Token: 8, Seen: 9}, httpfence.ErrorOf(answered(409, cut)))
	require.ErrorIs(t, httpfence.ErrorOf(answered(428, strings.NewReader(`{"type":"`+missing+`",`))), fencing.ErrNoToken)

	for _, body := range []string{"", "{", `{"type":"urn:shop:sold-out","detail":"` + stale, `{"x":{"type":"` + stale + `"},`, `"` + stale + `"`} {
		require.NoError(t, httpfence.ErrorOf(answered(409, strings.NewReader(body))), body)
	}
}

// An answer to HEAD has no body.
func TestRefusalWithoutBody(t *testing.T) {
	c := serve(t, guarded(t, ignore))
	c.expect(token(t, 9), 200, "HEAD", "/x")
	require.ErrorIs(t, httpfence.ErrorOf(c.expect(token(t, 8), 409, "HEAD", "/x")), fencing.ErrStale)
	require.ErrorIs(t, httpfence.ErrorOf(c.expect(t.Context(), 428, "HEAD", "/x")), fencing.ErrNoToken)
}

// What a server says of a missing token is shown as text.
func TestDetailIsPlain(t *testing.T) {
	body, err := json.Marshal(map[string]string{
		"type": "urn:holdfast:problem:fencing-token-required", "detail": "\x1b]0;title\a" + strings.Repeat("x", 10<<10)})
	require.NoError(t, err)
	err = httpfence.ErrorOf(answered(428, strings.NewReader(string(body))))
	require.ErrorIs(t, err, fencing.ErrNoToken)
	require.Contains(t, err.Error(), `\x1b]0;title`)
	require.Less(t, len(err.Error()), 2<<10)
}
