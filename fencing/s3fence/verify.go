package s3fence

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net/http"
	"sync"
	"time"

	"github.com/aws/aws-sdk-go-v2/service/s3"

	"github.com/holdfast-go/holdfast/fencing"
)

// ErrUnconditional is what Verify returns for a store that would let stale writes through.
var ErrUnconditional = errors.New("s3fence: the store takes no notice of conditions, and would let stale writes through")

const (
	verifyRounds  = 16
	verifyWriters = 8 // in each round

	// verifyTime ends the rounds early: SeaweedFS makes writers that meet wait for a second or more.
	verifyTime = 3 * time.Second

	// No server answers a write within fakeTime. A fake in memory does, in one of fakeTries at least.
	fakeTime  = 100 * time.Microsecond
	fakeTries = 7
)

// Verify tests whether the store enforces conditions, also those of concurrent writes. It makes up to
// 160 requests for an object of this name, which must be used for nothing else and stays. Call it
// when a service starts, or in a test, with any store but S3 itself. Its error matches
// ErrUnconditional if the store fails; any other error says that it could not be tested.
//
// Verify can find a race, but cannot exclude one. It tests concurrent creation only if the object
// does not exist yet and the API is an *s3.Client. Another API that answers within 0.1 ms is taken for a
// fake in memory, which need not be safe for concurrent use, and gets one write at a time.
func (b *Bucket) Verify(ctx context.Context, name string) error {
	writers := verifyWriters
	if b.isFake(ctx, name) {
		writers = 1
	}
	var current, replaced string // versions
	var raced bool
	start := time.Now()
	for range verifyRounds {
		accepted, err := b.writeTogether(ctx, name, current, writers)
		if err != nil {
			return err
		}
		raced = raced || accepted > 1
		o, err := b.Read(ctx, name)
		if err != nil {
			return err
		}
		if o.Version != current { // by this call, or by that of another process
			current, replaced = o.Version, current
		}
		if replaced != "" && (raced || time.Since(start) > verifyTime) {
			break
		}
	}
	for _, version := range []string{"", replaced} {
		switch err := b.probe(ctx, name, version); {
		case err == nil && current != "":
			return ErrUnconditional
		case err != nil && !errors.Is(err, fencing.ErrConflict):
			return err
		}
	}
	switch {
	case raced:
		return fmt.Errorf("%w: it accepted several concurrent writes for one version", ErrUnconditional)
	case replaced == "":
		return fmt.Errorf("s3fence: %q: the object store refuses a conditional write even with the current ETag, so it cannot be used for fencing: %w", name, fencing.ErrConflict)
	}
	return nil
}

// isFake reports whether the API accepts a write faster than a server could. Its errors are left to Verify.
func (b *Bucket) isFake(ctx context.Context, name string) bool {
	if _, ok := b.api.(*s3.Client); ok {
		return false
	}
	var o fencing.Object
	for range fakeTries {
		start := time.Now()
		err := b.probe(ctx, name, o.Version)
		if err == nil && time.Since(start) < fakeTime {
			return true
		}
		if o, err = b.Read(ctx, name); err != nil {
			break
		}
	}
	return false
}

// writeTogether sends concurrent writes for one version, and returns how many were accepted.
func (b *Bucket) writeTogether(ctx context.Context, name, version string, writers int) (accepted int, err error) {
	errs := make([]error, writers)
	var wg sync.WaitGroup
	for i := range errs {
		wg.Go(func() { errs[i] = b.probe(ctx, name, version) }) // ends with ctx, at the latest
	}
	wg.Wait()
	for _, err := range errs {
		switch status := statusOf(err); {
		case err == nil:
			accepted++
		case status == http.StatusTooManyRequests, status == http.StatusServiceUnavailable:
		// A store may throttle concurrent writes to one object.
		case !errors.Is(err, fencing.ErrConflict):
			return 0, err
		}
	}
	return accepted, nil
}

// probe writes an empty object in place of a version.
func (b *Bucket) probe(ctx context.Context, name, version string) error {
	err := b.WriteIf(ctx, name, fencing.Object{Stamp: rand.Text(), Version: version})
	if errors.Is(err, errMayBeStored) { // The store has refused the copy, and only accepted writes can show a fault.
		return fencing.ErrConflict
	}
	return err
}
