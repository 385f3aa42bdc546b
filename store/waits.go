package store

import (
	"context"
	"time"
)

// WaitRecorder is a store on which the Locker finds and resolves deadlocks: it supports WithDeadlockAfter,
// WithDeadlockBreak and Locker.Deadlocks. The store only keeps notes and reads locks.
//
// Its reads must report only holders and waiters that were there at some moment of the call. In doubt they leave one out (of the
// holders of a limit: all), or return an error: a deadlock is then found later, but none is made up.
type WaitRecorder interface {
	Breaker

	// NoteWaits keeps each note for ttl or longer. It may drop those of a lock that has ended. The notes are those of one
	// wait: while that lasts, the Locker repeats the call, and the store may keep the texts that it has.
	NoteWaits(ctx context.Context, notes []WaitNote, ttl time.Duration) error

	// ForgetWaits removes the notes with these keys and IDs.
	ForgetWaits(ctx context.Context, notes []WaitNote) error

	// NotedWaits returns the holders of key, and the texts of its notes.
	NotedWaits(ctx context.Context, key string) (holders []Holder, texts []string, err error)

	// Contention returns the holders and the waiters of key. Each waiter has its Holds, see [HoldsFrom].
	Contention(ctx context.Context, key string) (LockState, error)

	// ContendedKeys returns at least those keys with a prefix that have a holder and a waiter.
	ContendedKeys(ctx context.Context, prefix string) ([]string, error)
}

// WaitNote says that the flow which holds a lock waits for another.
type WaitNote struct {
	Key, Owner string // of the lock that is held
	ID         string // no other note of Key has it
	Text       string // for the Locker
}

type holdsKey struct{}

// WithHolds returns the context that the Locker passes to [Awaiter.Await] for a waiter which holds the locks of keys.
func WithHolds(ctx context.Context, keys []string) context.Context {
	if len(keys) == 0 {
		return ctx
	}
	return context.WithValue(ctx, holdsKey{}, keys)
}

// HoldsFrom returns the keys given to [WithHolds], for [Waiter.Holds].
func HoldsFrom(ctx context.Context) []string {
	keys, _ := ctx.Value(holdsKey{}).([]string)
	return keys
}
