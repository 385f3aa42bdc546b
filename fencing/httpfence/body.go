package httpfence

import (
	"errors"
	"io"
	"math"
	"net/http"
	"reflect"
	"sync/atomic"
)

// maxBytesReaderType is the type of a body that [http.MaxBytesReader] limits.
var maxBytesReaderType = reflect.TypeOf(http.MaxBytesReader(nil, nil, 0))

// watchedBody records whether a request's body is in use, and whether it has been read to its end.
// The zero value stands for a body that has been read.
type watchedBody struct {
	body     io.ReadCloser
	inFlight atomic.Int32 // This many calls of Read and Close have not returned.
	unread   atomic.Int64 // This many bytes are left. It is negative if their number is unknown.
}

// watch puts b in place of the body of r.
func (b *watchedBody) watch(r *http.Request) {
	if r.Body == nil || r.Body == http.NoBody {
		return
	}
	if !hasParsedBody(r) {
		b.unread.Store(r.ContentLength)
	}
	b.body, r.Body = r.Body, b

	// ParseForm applies a limit of its own unless the body has this type. The original limit stays in force.
	if reflect.TypeOf(b.body) == maxBytesReaderType {
		r.Body = http.MaxBytesReader(nil, b, math.MaxInt64)
	}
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
	if errors.Is(err, io.EOF) {
		b.unread.Store(0)
	} else {
		b.unread.Add(-int64(n))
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
		b.unread.Store(0)
	}
	return err
}
