package httpfence_test

import (
	"cmp"
	"context"
	"io"
	"net/http"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// lastStatusWriter is like the writer of Gin, which sends the last status with the body, or after the handler.
type lastStatusWriter struct {
	http.ResponseWriter
	status  int
	written bool
}

func (w *lastStatusWriter) WriteHeader(status int)      { w.status = status }
func (w *lastStatusWriter) Status() int                 { return w.status }
func (w *lastStatusWriter) Written() bool               { return w.written }
func (w *lastStatusWriter) Unwrap() http.ResponseWriter { return w.ResponseWriter }
func (w *lastStatusWriter) Write(p []byte) (int, error) { w.written = true; return len(p), nil }

func likeGin(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		last := &lastStatusWriter{ResponseWriter: w, status: http.StatusOK}
		next.ServeHTTP(last, r)
		w.WriteHeader(last.status)
	})
}

type forwardingWriter struct{ http.ResponseWriter }

func (w forwardingWriter) Unwrap() http.ResponseWriter { return w.ResponseWriter }

// The handlers run on virtual time.
func TestStatusOfAnOvertakenHandler(t *testing.T) {
	outers := map[string]func(http.Handler) http.Handler{
		"plain": func(h http.Handler) http.Handler { return h },
		"Gin":   likeGin,
		"a wrapper inside Gin": func(h http.Handler) http.Handler {
			return likeGin(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { h.ServeHTTP(forwardingWriter{w}, r) }))
		},
		"TimeoutHandler": func(h http.Handler) http.Handler { return http.TimeoutHandler(h, never, "") },
	}
	const work = time.Minute + time.Second/2 // The newer token arrives after one minute, and a reply is due within a second.
	for _, c := range []struct {
		name    string
		handler http.HandlerFunc
		want    int
	}{
		{"waits for Done", func(_ http.ResponseWriter, r *http.Request) { <-r.Context().Done() }, http.StatusConflict},
		{"checks Err", func(_ http.ResponseWriter, r *http.Request) {
			time.Sleep(work)
			_ = r.Context().Err()
		}, http.StatusConflict},
		{"checks Cause", func(_ http.ResponseWriter, r *http.Request) {
			time.Sleep(work)
			_ = context.Cause(r.Context())
		}, http.StatusConflict},
		{"derives a context", func(_ http.ResponseWriter, r *http.Request) {
			ctx, cancel := context.WithTimeout(r.Context(), never)
			defer cancel()
			<-ctx.Done()
		}, http.StatusConflict},
		{"sets a status", func(w http.ResponseWriter, r *http.Request) {
			<-r.Context().Done()
			w.WriteHeader(http.StatusNoContent)
		}, http.StatusNoContent},
		{"writes a body", func(w http.ResponseWriter, r *http.Request) {
			<-r.Context().Done()
			_, _ = io.WriteString(w, "sold")
		}, http.StatusOK},
		{"finishes the write that it has begun", func(_ http.ResponseWriter, r *http.Request) {
			if r.Context().Err() == nil {
				ctx, cancel := context.WithTimeout(context.WithoutCancel(r.Context()), work)
				defer cancel()
				<-ctx.Done()
			}
		}, http.StatusOK},
		{"returns before the newer token", func(_ http.ResponseWriter, r *http.Request) { r.Context().Done() }, http.StatusOK},
	} {
		for name, outer := range outers {
			t.Run(c.name+"/"+name, func(t *testing.T) {
				eachProtocol(t, outer, c.handler, func(s *scene) {
					old := s.begin(nil)
					s.overtake(never)
					require.Equal(s.t, c.want, <-old)
				})
			})
		}
	}
}

// A handler may learn of the newer token only from its body.
func TestInterruptedUploadIsNoSuccess(t *testing.T) {
	discard := func(_ http.ResponseWriter, r *http.Request) { _, _ = io.Copy(io.Discard, r.Body) }
	eachProtocol(t, func(h http.Handler) http.Handler { return h }, discard, func(s *scene) {
		old := s.begin(s.pausedBody())
		s.overtake(time.Minute)
		require.Equal(s.t, http.StatusConflict, <-old)
	})
}

// compressingWriter sends nothing before its handler has returned, as the writer of a gzip middleware does with a short body.
type compressingWriter struct {
	forwardingWriter
	status     int
	implies200 bool
}

func (w *compressingWriter) WriteHeader(status int) { w.status = cmp.Or(w.status, status) }

func (w *compressingWriter) Write(p []byte) (int, error) {
	if w.implies200 {
		w.WriteHeader(http.StatusOK)
	}
	return len(p), nil
}

func TestStatusBehindABuffer(t *testing.T) {
	body := func(w http.ResponseWriter) { _, _ = io.WriteString(w, "sold") }
	for name, c := range map[string]struct {
		reply      func(http.ResponseWriter)
		implies200 bool
		want       int
	}{
		"silence is no success":             {func(http.ResponseWriter) {}, false, http.StatusConflict},
		"a status stays":                    {func(w http.ResponseWriter) { w.WriteHeader(http.StatusOK) }, false, http.StatusOK},
		"a body that sets the status stays": {body, true, http.StatusOK},
		"another body looks like silence":   {body, false, http.StatusConflict},
	} {
		t.Run(name, func(t *testing.T) {
			outer := func(next http.Handler) http.Handler {
				return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
					buffer := &compressingWriter{forwardingWriter: forwardingWriter{w}, implies200: c.implies200}
					next.ServeHTTP(buffer, r)
					w.WriteHeader(cmp.Or(buffer.status, http.StatusOK))
				})
			}
			eachProtocol(t, outer, func(w http.ResponseWriter, r *http.Request) { <-r.Context().Done(); c.reply(w) }, func(s *scene) {
				old := s.begin(nil)
				s.overtake(never)
				require.Equal(s.t, c.want, <-old)
			})
		})
	}
}
