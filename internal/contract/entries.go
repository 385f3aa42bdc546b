package contract

import (
	"context"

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

// entriesOf returns the role that s has embedded, or the default.
func entriesOf(s store.Store) Entries {
	if player, ok := s.(interface{ entries() Entries }); ok {
		return player.entries()
	}
	return noEntries{}
}
