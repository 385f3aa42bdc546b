package contract

import (
	"context"

	"github.com/holdfast-go/holdfast/internal/refusal"
	"github.com/holdfast-go/holdfast/store"
)

// Entries is the role of a store that keeps an entry for each holder and waiter, as etcd and ZooKeeper do.
type Entries interface {
	// WatchLeader makes sure that a leader is notified of a Break, however many locks its Locker holds. It does no network I/O.
	WatchLeader(owner string)

	// ForManyBreaks returns a context for calls of Break, one after the other, that need not each read the queue of key.
	// Their owners must have joined that queue by now.
	ForManyBreaks(ctx context.Context, key string) context.Context
}

// EntriesPlayer gives the role [Entries] to each store that embeds it. Unlike a [RolePlayer] it has no exported method, so
// a public type can embed it, and pass the role on to stores in other modules, without a new name in the API.
type EntriesPlayer struct{ role Entries }

// PlayEntries returns the EntriesPlayer of role.
func PlayEntries(role Entries) EntriesPlayer { return EntriesPlayer{role} }

func (p EntriesPlayer) entries() Entries { return p.role }

// entriesEmbedder is a store that embeds an [EntriesPlayer].
type entriesEmbedder interface{ entries() Entries }

// entriesOf returns the role that s has embedded, or the default.
func entriesOf(s store.Store) Entries {
	if embedder, ok := s.(entriesEmbedder); ok {
		return embeddedEntries{embedder}
	}
	return noEntries{}
}

// embeddedEntries looks the role up at each use, because a store may set its embedded pointer late, as when it first connects.
type embeddedEntries struct{ store entriesEmbedder }

func (e embeddedEntries) WatchLeader(owner string) { e.role().WatchLeader(owner) }

func (e embeddedEntries) ForManyBreaks(ctx context.Context, key string) context.Context {
	return e.role().ForManyBreaks(ctx, key)
}

// role returns the store's role, or the default if the store has not set it up.
func (e embeddedEntries) role() Entries {
	// A method that is promoted through a nil pointer panics, and that pointer cannot be checked from here.
	role, err := refusal.Call(func() (Entries, error) { return e.store.entries(), nil })
	if err != nil || role == nil {
		return noEntries{}
	}
	return role
}
