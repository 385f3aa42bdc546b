package httpfence_test

import (
	"net/http"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast/fencing"
	"github.com/holdfast-go/holdfast/fencing/httpfence"
)

// redirector answers without a network: a redirect to each location, then 200.
type redirector struct {
	locations []string
	last      http.Header
}

func (d *redirector) RoundTrip(r *http.Request) (*http.Response, error) {
	d.last = r.Header
	response := &http.Response{StatusCode: http.StatusOK, Body: http.NoBody}
	if len(d.locations) > 0 {
		response.StatusCode, response.Header = http.StatusTemporaryRedirect, http.Header{"Location": d.locations[:1]}
		d.locations = d.locations[1:]
	}
	return response, nil
}

func TestTokenStaysWithItsService(t *testing.T) {
	ctx := fencing.WithClaim(t.Context(), fencing.Claim{Token: 7, Owner: "a/b"})
	for _, c := range []struct {
		locations []string
		sent      bool
	}{
		{[]string{"/b", "http://A.test:80/c"}, true},
		{[]string{"https://a.test/"}, true},
		{[]string{"https://a.test/", "http://a.test/"}, false},
		{[]string{"http://a.test:81/"}, false},
		{[]string{"http://sub.a.test/"}, false},
		{[]string{"http://b.test/", "/c"}, false},
		{[]string{"http://b.test/", "http://a.test/"}, false},
	} {
		for _, own := range [][]string{nil, {httpfence.Header, "8", httpfence.OwnerHeader, "x"}} {
			base := &redirector{locations: c.locations}
			sender := client{&http.Client{Transport: &httpfence.Transport{Base: base}}, t, "http://a.test"}
			sender.expect(ctx, 200, "POST", "/", own...)
			require.Equal(t, c.sent, base.last.Get(httpfence.Header) != "", c.locations)
			require.Equal(t, c.sent, base.last.Get(httpfence.OwnerHeader) != "", c.locations)
		}
	}
}

type lockWith fencing.Claim

func (l lockWith) Claim() fencing.Claim { return fencing.Claim(l) }

func TestTransportSendsTheTokenOfItsLock(t *testing.T) {
	inner := fencing.NewContext(t.Context(), 900)
	base := &redirector{}
	sender := client{&http.Client{Transport: &httpfence.Transport{Base: base, Lock: lockWith{Token: 7}}}, t, "http://a.test"}
	sender.expect(inner, 200, "POST", "/")
	require.Equal(t, "7", base.last.Get(httpfence.Header))

	sender.Transport = &httpfence.Transport{Base: base, Lock: lockWith{}}
	_, err := sender.try(inner, "POST", "/")
	require.ErrorIs(t, err, fencing.ErrNoToken, "a lock without fencing does not borrow another's token")
}
