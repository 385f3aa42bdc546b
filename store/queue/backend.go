package queue

import (
	"context"

	"github.com/holdfast-go/holdfast/store"
)

// Backend is what a store provides to an [Operator]. Its methods must return when ctx is canceled. They must not return
// data from a server that is cut off from its quorum.
type Backend interface {
	// Keys returns a page of the keys with a prefix that may have entries. The cursor is "" before the first page and
	// after the last.
	Keys(ctx context.Context, prefix, cursor string) (keys []string, next string, err error)

	// Read returns the queue of each key. Its entries have their Owner and Kept.
	Read(ctx context.Context, keys []string, detail Detail) ([]Queue, error)

	// Rewrite stores the text of e. It reports false if the entry is gone or has another Version.
	Rewrite(ctx context.Context, e Entry) (bool, error)

	// Delete removes e. It reports false if the entry is gone or has another Version.
	Delete(ctx context.Context, e Entry) (bool, error)

	// AwaitChange waits until the entry of a lock that this process holds may have changed. If it is gone already,
	// the error is a [*store.LostError], with [store.LostBroken] if it has not expired.
	AwaitChange(ctx context.Context, l store.Lease) error

	// Notes returns the texts that the store's NoteWaits has written for key, see [store.WaitRecorder].
	Notes(ctx context.Context, key string) ([]string, error)
}

// Detail says how much of a queue [Backend.Read] must return.
type Detail int

// The values of Detail. Each includes those before it.
const (
	WithHolders Detail = iota // the queue may end after them
	WithWaiters
	WithTTLs // of the holders
)
