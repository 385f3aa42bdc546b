// Package dashboard serves a web page that shows the locks of a [holdfast.Locker]: what is wrong, who holds
// what, and who waits for whom.
//
//	http.Handle("/debug/locks", dashboard.New(locker))
//
// The handler does not authenticate. Like net/http/pprof it belongs on an internal port or behind the
// service's own middleware: it shows keys, holders and labels.
package dashboard

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"time"

	"github.com/holdfast-go/holdfast"
)

// Option configures [New].
type Option interface{ apply(*config) }

type optionFunc func(*config)

func (f optionFunc) apply(c *config) { f(c) }

type config struct {
	canBreak  bool
	longHold  time.Duration
	longQueue int
	leaders   []string
}

// WithBreaking lets viewers break locks, see [holdfast.Locker.Break]. Each break is logged to slog.Default.
// Without this option the page is read-only.
func WithBreaking() Option {
	return optionFunc(func(c *config) { c.canBreak = true })
}

// WithLongHold sets from when a hold or a wait counts as a problem. The default is one minute.
// It panics unless d is positive.
func WithLongHold(d time.Duration) Option {
	if d <= 0 {
		panic(fmt.Sprintf("dashboard: WithLongHold(%v): must be positive", d))
	}
	return optionFunc(func(c *config) { c.longHold = d })
}

// WithLongQueue sets from how many waiters a queue counts as a problem. The default is 10.
// It panics unless n is positive.
func WithLongQueue(n int) Option {
	if n <= 0 {
		panic(fmt.Sprintf("dashboard: WithLongQueue(%d): must be positive", n))
	}
	return optionFunc(func(c *config) { c.longQueue = n })
}

// WithLeaders names keys of [holdfast.Locker.Lead]. On one Redis the page finds leaders by itself; the other
// stores do not mark them. A key that is named is also shown while nobody leads it.
func WithLeaders(keys ...string) Option {
	return optionFunc(func(c *config) { c.leaders = append(c.leaders, keys...) })
}

// New returns a handler that serves the page for the locks with the prefix of locker. It ignores the path
// of a request, and so works wherever it is mounted, with or without [http.StripPrefix].
//
// The handler is safe for concurrent use and needs no closing. It reads the store only while somebody
// views the page, and all viewers share each reading. New panics if locker is nil.
func New(locker *holdfast.Locker, opts ...Option) http.Handler {
	if locker == nil {
		panic("dashboard: nil Locker")
	}
	cfg := config{longHold: time.Minute, longQueue: 10}
	for _, opt := range opts {
		opt.apply(&cfg)
	}
	return &handler{locker: locker, config: cfg, cache: &cache{read: newReader(locker, cfg).read}}
}

type handler struct {
	locker  *holdfast.Locker
	config  config
	cache   *cache
	origins http.CrossOriginProtection
}

// contentSecurityPolicy allows the page's own files and nothing else. With Trusted Types the browser also
// refuses to parse any string as HTML.
const contentSecurityPolicy = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; " +
	"base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'"

// ServeHTTP routes by the query, because the handler cannot know which paths reach it.
func (h *handler) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	header := w.Header()
	header.Set("Content-Security-Policy", contentSecurityPolicy)
	header.Set("Cross-Origin-Resource-Policy", "same-origin")
	header.Set("X-Content-Type-Options", "nosniff")
	header.Set("Referrer-Policy", "same-origin")
	header.Set("Cache-Control", "no-store")

	switch query := r.URL.Query(); {
	case query.Has("break"):
		h.serveBreak(w, r)
	case r.Method != http.MethodGet && r.Method != http.MethodHead:
		methodNotAllowed(w, "GET, HEAD")
	case query.Has("state"):
		h.serveState(w, r)
	case query.Has("file"):
		serveFile(w, r, query.Get("file"))
	default:
		serveFile(w, r, "index.html")
	}
}

func methodNotAllowed(w http.ResponseWriter, allowed string) {
	w.Header().Set("Allow", allowed)
	http.Error(w, "Method not allowed.", http.StatusMethodNotAllowed)
}

// replyTimeout bounds a viewer's wait for a reading: a Redis client may ignore the deadlines of contexts.
const replyTimeout = 20 * time.Second

// stateReply is what the page polls. It has durations and no times, so the browser's clock does not matter.
type stateReply struct {
	*state
	Age       millis `json:"age"` // since the reading began
	RefreshIn millis `json:"refreshIn"`
}

func (h *handler) serveState(w http.ResponseWriter, r *http.Request) {
	ctx, cancel := context.WithTimeout(r.Context(), replyTimeout)
	defer cancel()
	s, err := h.cache.get(ctx)
	if err != nil {
		s = unavailableState(h.locker.Prefix(), fmt.Errorf("no reply within %v", replyTimeout))
	}
	w.Header().Set("Content-Type", "application/json")
	reply := stateReply{state: s, Age: toMillis(time.Since(s.started)), RefreshIn: toMillis(time.Until(s.expires))}
	_ = json.NewEncoder(w).Encode(reply) // fails only if the viewer has left
}
