package contract

import (
	"context"
	"time"

	"github.com/holdfast-go/holdfast/internal/deadlock"
	"github.com/holdfast-go/holdfast/store"
)

// Surveyor is a store that finds locks without going through all keys, by asking the Lockers that have them.
type Surveyor interface {
	// Attend begins or ends answering for the Locker's long holds, without network I/O. The calls alternate.
	Attend(bool)
	// IndexJob lets surveys find a job for about keep. It ignores failures.
	IndexJob(ctx context.Context, prefix, key string, keep time.Duration)
	// UnindexJob undoes IndexJob.
	UnindexJob(ctx context.Context, prefix, key string)
	// Survey begins a survey of the keys with a prefix, without network I/O.
	Survey(prefix string) Survey
}

// Survey is the store's part of a holdfast.Survey. Its keys have their prefix.
type Survey interface {
	// Scan is holdfast.Survey.Scan.
	Scan(ctx context.Context) (done float64, err error)
	// Locks returns the locks that are known to be held, and which of their keys are leaders'. With an error some are missing.
	Locks(ctx context.Context) (held []store.LockState, leaders map[string]bool, err error)
	// Ticks is [store.TickLister.ListTicks] for the jobs that are known.
	Ticks(ctx context.Context) (keys []string, err error)
	// Deadlocks returns the cycles of waits among keys.
	Deadlocks(ctx context.Context, keys []string) ([][]deadlock.Edge, error)
}
