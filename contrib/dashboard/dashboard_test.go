package dashboard

import (
	"io/fs"
	"net/http"
	"net/http/httptest"
	"net/url"
	"regexp"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestWorksWhereverItIsMounted(t *testing.T) {
	inWorld(t, func(w world) {
		w.hold(w.locker, "order:1")
		page := New(w.locker)
		mux := http.NewServeMux()
		mux.Handle("/exact", page)
		mux.Handle("/tree/", page)
		mux.Handle("/stripped/", http.StripPrefix("/stripped", page))
		mux.Handle("/bare", http.StripPrefix("/bare", page))

		for _, path := range []string{"/exact", "/tree/", "/tree/index.html", "/stripped/", "/bare"} {
			index := get(mux, path)
			require.Equal(w, "text/html; charset=utf-8", index.Header().Get("Content-Type"), path)
			require.Contains(w, index.Header().Get("Content-Security-Policy"), "default-src 'none'")
			links := regexp.MustCompile(`(?:src|href)="([^"]*)"`).FindAllStringSubmatch(index.Body.String(), -1)
			require.NotEmpty(w, links)
			for _, link := range links {
				require.Regexp(w, `^\?file=`, link[1])
				file := get(mux, path+link[1])
				require.Equal(w, http.StatusOK, file.Code, link[1])
				require.NotEmpty(w, file.Header().Get("Content-Type"), link[1])
			}
			require.Contains(w, get(mux, path+"?state").Body.String(), "order:1")
		}
	})
}

func TestQueryOfALoginShowsThePage(t *testing.T) {
	inWorld(t, func(w world) {
		for _, query := range []string{
			"state=x&code=y", "code=y&state=x", "state=", "break=1", "file=a&next=b", "filter=order",
			"code=y&filter=order&state=x", "filter=order&state=", "filter=order&lock=7&state=x",
		} {
			require.Equal(w, "text/html; charset=utf-8", get(New(w.locker), "/?"+query).Header().Get("Content-Type"), query)
		}
	})
}

func TestWorksBehindAProxyThatRewritesTheQuery(t *testing.T) {
	encode := func(query string) string {
		values, _ := url.ParseQuery(query) // The page's queries are valid.
		return values.Encode()
	}
	for name, rewrite := range map[string]func(string) string{
		"encodes and sorts": encode,
		"adds in front":     func(query string) string { return "auth=x&" + query },
		"adds a state":      func(query string) string { return encode("state=x&auth=y&" + query) },
	} {
		t.Run(name, func(t *testing.T) {
			inWorld(t, func(w world) {
				w.hold(w.process("worker"), "order")
				page := New(w.locker, WithBreaking())
				proxy := http.HandlerFunc(func(reply http.ResponseWriter, r *http.Request) {
					r.URL.RawQuery = rewrite(r.URL.RawQuery)
					page.ServeHTTP(reply, r)
				})
				require.Contains(w, get(proxy, "/").Header().Get("Content-Type"), "text/html")
				require.Contains(w, get(proxy, "/?file=app.js").Header().Get("Content-Type"), "text/javascript")
				order := viewWith(w, proxy, url.Values{"filter": {""}, "lock": {""}}).lock(w, "order")

				foreign := breakOf(w, order)
				foreign.Header.Set("Sec-Fetch-Site", "cross-site")
				require.Equal(w, http.StatusForbidden, send(proxy, foreign).Code)
				asForm := breakOf(w, order)
				asForm.Header.Set("Content-Type", "text/plain")
				require.Equal(w, http.StatusUnsupportedMediaType, send(proxy, asForm).Code)
				asGet := breakOf(w, order)
				asGet.Method = http.MethodGet
				send(proxy, asGet)
				require.Len(w, w.server.Locks(), 1)
				require.Equal(w, http.StatusNoContent, send(proxy, breakOf(w, order)).Code)
			})
		})
	}
}

func TestServesOnlyItsFiles(t *testing.T) {
	inWorld(t, func(w world) {
		page := New(w.locker)
		for _, name := range []string{"", "missing.js", "../dashboard.go", "."} {
			require.Equal(w, http.StatusNotFound, get(page, "/?file="+name).Code, name)
		}
		require.Equal(w, http.StatusMethodNotAllowed, send(page, httptest.NewRequest(http.MethodPost, "/", nil)).Code)
	})
}

func TestFilesParseNoHTMLAndLoadNothingFromOutside(t *testing.T) {
	paths, err := fs.Glob(files, "static/*")
	require.NoError(t, err)
	require.NotEmpty(t, paths)
	namespace := regexp.MustCompile(`http://www\.w3\.org/2000/svg`)
	for _, path := range paths {
		content, err := files.ReadFile(path)
		require.NoError(t, err)
		require.NotRegexp(t, `innerHTML|outerHTML|insertAdjacentHTML|https?://`, namespace.ReplaceAllString(string(content), ""), path)
	}
}

func TestImpossibleArgumentsPanic(t *testing.T) {
	require.Panics(t, func() { New(nil) })
	require.Panics(t, func() { WithLongHold(0) })
	require.Panics(t, func() { WithLongQueue(0) })
	require.Panics(t, func() { WithJobs(0, "export") })
}
