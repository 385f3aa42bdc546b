package httpfence

import (
	"bytes"
	"errors"
	"io"
	"math"
	"net/http"
	"reflect"
	"sync/atomic"
)

// These are the types of the bodies that outer middlewares most often put in.
var (
	maxBytesReaderType = reflect.TypeOf(http.MaxBytesReader(nil, nil, 0))
	nopCloserType      = reflect.TypeOf(io.NopCloser(new(bytes.Reader)))
)

// watchedBody records whether a request's body is in use, and whether it has been read to its end.
// The zero value stands for a body that has been read.
type watchedBody struct {
	body     io.ReadCloser
	inFlight atomic.Int32 // This many calls of Read and Close have not returned.
	unread   atomic.Int64 // This many bytes are left. It is negative if their number is unknown.

	// mayBeCut is true if an outer middleware may have ended the body early, and left its rest on the connection.
	mayBeCut atomic.Bool
}

// watch puts b in place of the body of r, unless no client can block that.
func (b *watchedBody) watch(r *http.Request) {
	if r.Body == nil || r.Body == http.NoBody || isBuffered(r.Body) {
		b.mayBeCut.Store(true)
		return
	}
	if hasParsedBody(r) {
		b.mayBeCut.Store(true)
	} else {
		b.unread.Store(r.ContentLength)
	}
	b.body, r.Body = r.Body, b

	// ParseForm applies a limit of its own unless the body has this type. The original limit stays in force.
	if reflect.TypeOf(b.body) == maxBytesReaderType {
		r.Body = http.MaxBytesReader(nil, b, math.MaxInt64)
	}
}

// isBuffered reports whether body is a copy in memory or in a file.
func isBuffered(body io.Reader) bool {
	switch body.(type) {
	case io.Seeker, *bytes.Buffer:
		return true
	}

	// io.NopCloser embeds its reader. If it ever stops doing so, the body only counts as unfinished.
	value := reflect.ValueOf(body)
	if value.Kind() != reflect.Struct || value.Type() != nopCloserType {
		return false
	}
	field := value.FieldByName("Reader")
	if !field.IsValid() {
		return false
	}
	inner, ok := reflect.TypeAssert[io.Reader](field)
	return ok && isBuffered(inner)
}

// hasParsedBody reports whether the body of r has already been read as a form.
func hasParsedBody(r *http.Request) bool {
	hasFiles := r.MultipartForm != nil && len(r.MultipartForm.File) > 0
	return hasFiles || len(r.PostForm) > 0
}

func (b *watchedBody) inUse() bool { return b.inFlight.Load() > 0 }
func (b *watchedBody) atEnd() bool { return b.unread.Load() == 0 }

func (b *watchedBody) Read(p []byte) (int, error) {
	b.inFlight.Add(1)
	defer b.inFlight.Add(-1)
	n, err := b.body.Read(p)
	unread := b.unread.Add(-int64(n))

	// An EOF before the declared length comes from a wrapper such as io.LimitReader, which leaves the rest unread.
	if errors.Is(err, io.EOF) && unread < 0 {
		b.assumeEnd()
	}
	return n, err
}

// Close can block too, because net/http reads the rest of the body.
func (b *watchedBody) Close() error {
	b.inFlight.Add(1)
	defer b.inFlight.Add(-1)
	err := b.body.Close()

	// The Close of a wrapper such as io.NopCloser may leave the rest unread.
	if err == nil && isOfNetHTTP(reflect.TypeOf(b.body)) {
		b.assumeEnd()
	}
	return err
}

// assumeEnd records that the body has ended. That is certain only at the declared length, or without an outer wrapper.
func (b *watchedBody) assumeEnd() {
	t := reflect.TypeOf(b.body)
	wrapped := !isOfNetHTTP(t) || t == maxBytesReaderType
	if wrapped && !b.atEnd() {
		b.mayBeCut.Store(true)
	}
	b.unread.Store(0)
}
