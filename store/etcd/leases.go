package etcd

import (
	"maps"
	"slices"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/fencing"
	"github.com/holdfast-go/holdfast/store/clock"
)

const (
	maxSpares   = 512
	maxSpareTTL = 60 // seconds: a longer lease is not kept for later

	revokeLimit = 5 * time.Second
	minSweep    = 64
)

// lease is a lease of etcd.
//
// Only the leader knows of renewals. One that was stopped for a while, and has been deposed, ends leases that its
// successor has renewed, before it learns of that one (as of etcd 3.7.4). And what it renews itself then, nobody
// else knows of.
//
// Invariant: until is not later than secs after the lease was granted, or renewed in the term in which it was
// granted. So no past or present leader ends it earlier.
type lease struct {
	id    clientv3.LeaseID
	secs  int64         // its TTL
	until clock.Instant // it lives at least until then, unless it is revoked
	term  uint64        // the raft term that was known when it was granted; 0: none
}

// mostlyLeft reports whether most of its time is left: then the lock is taken with that, and not kept
// waiting for a renewal. The Locker renews it soon, if it is held for long enough.
func (x lease) mostlyLeft() bool {
	return x.until.Sub(clock.Now()) >= time.Duration(x.secs)*time.Second/20*19
}

// expiry is when a lease ends at the earliest that was granted or renewed by a command sent at sent.
func expiry(sent clock.Instant, secs int64) clock.Instant {
	return sent.Add(time.Duration(secs) * time.Second)
}

// leases are the leases that a store has granted: those of acquisitions, and spare ones.
// To grant a lease and to revoke it are writes that a majority has to store, as taking the lock
// itself is; so a lease that is left over waits for the next acquisition, and ends by itself if
// none comes.
//
// It is a help, not the truth: which lease a key has is read from the key.
type leases struct {
	expired func(owner string) // is called, with mu held, for an owner whose lease has long ended

	mu      sync.Mutex
	owners  map[ownerKey]*ownerState
	sweepAt int     // number of owners at which those are dropped whose lease has long ended
	spares  []lease // without keys
	closed  bool    // no more of those are wanted
}

// ownerKey names an acquisition. The owner alone would not do: a call with another key finds that gone, and would revoke the
// lease of a lock that is held.
type ownerKey struct{ key, owner string }

func ownerKeyOf(l holdfast.Lease) ownerKey { return ownerKey{l.Key, l.Owner} }

// ownerState is what is known of one acquisition.
type ownerState struct {
	lease
	unanswered int           // commands that put its key with this lease, and whose answer has not come
	place      int64         // the create revision of its key, if it waits in the queue
	first      fencing.Token // its token, if it is exclusive and an Await has just seen none before it; see takeTurn
	heldRev    int64         // the create revision of the key with which it was granted the lock; else 0

	alive clock.Instant // as until, whatever the term: it is worth to be remembered for so long

	// seen is a revision at which its key was there, as it is now. What is read at that revision, or
	// at a later one, so tells whether it is gone. 0: none is known.
	seen int64

	// others are leases that the key may have, or come to have, because an Extend with them was
	// not answered. They are renewed, too.
	others []clientv3.LeaseID

	keepUntil clock.Instant // This is the latest end of a Keep that a release has asked for.

	release releaseStage
	deleted bool // somebody has deleted a key of it, so its lease may have the mark of a Break, and is not used again
}

// cameBack reports whether the owner's key kv was created after the grant. Then the granted key has been deleted, and a late copy
// of the request that joined the queue has put kv, perhaps behind another holder.
func (c ownerState) cameBack(kv *mvccpb.KeyValue) bool {
	return c.heldRev != 0 && kv.GetCreateRevision() > c.heldRev
}

// releaseStage says how far the Locker's release of an owner has come.
type releaseStage uint8

const (
	releaseNotBegun releaseStage = iota
	releaseBegun
	releaseFailed // at least once, see abandon
)

// of returns a copy of what is known of owner.
func (l *leases) of(owner holdfast.Lease) (c ownerState, known bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if p := l.owners[ownerKeyOf(owner)]; p != nil {
		return *p, true
	}
	return ownerState{}, false
}

// change lets fn change what is known of owner, if anything is.
func (l *leases) change(owner holdfast.Lease, fn func(*ownerState)) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if c := l.owners[ownerKeyOf(owner)]; c != nil {
		fn(c)
	}
}

// takeTurn returns the token with which the latest Await has found the owner first in the queue, or 0, and forgets it. Only the
// call that directly follows may rely on it: by a later one the key may have been deleted, and somebody else may hold the lock.
func (l *leases) takeTurn(owner holdfast.Lease) (token fencing.Token) {
	l.change(owner, func(c *ownerState) { token, c.first = c.first, 0 })
	return token
}

// raise notes until when the lease of an owner lives, unless it has another one by now.
func (l *leases) raise(owner holdfast.Lease, x lease) {
	l.change(owner, func(c *ownerState) {
		if c.id == x.id {
			c.until = max(c.until, x.until)
		}
	})
}

// add notes the lease of an owner, unless there is one: a call that was given up may have
// added it meanwhile. It returns what counts.
func (l *leases) add(owner holdfast.Lease, x lease) (c ownerState, added bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if c := l.owners[ownerKeyOf(owner)]; c != nil {
		return *c, false
	}
	if len(l.owners) >= max(l.sweepAt, minSweep) {
		now := clock.Now()
		maps.DeleteFunc(l.owners, func(k ownerKey, c *ownerState) bool {
			expired := max(c.until, c.alive).Add(time.Duration(c.secs)*time.Second+time.Minute) < now
			if expired {
				l.expired(k.owner)
			}
			return expired
		})
		l.sweepAt = 2 * len(l.owners)
	}
	l.owners[ownerKeyOf(owner)] = &ownerState{lease: x}
	return ownerState{lease: x}, true
}

// drop forgets an owner, and returns what was known.
func (l *leases) drop(owner holdfast.Lease) (c ownerState, known bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	p := l.owners[ownerKeyOf(owner)]
	if p == nil {
		return ownerState{}, false
	}
	delete(l.owners, ownerKeyOf(owner))
	return *p, true
}

// spare takes a spare lease, if there is one.
func (l *leases) spare(secs int64) (x lease, ok bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	now := clock.Now()
	l.spares = slices.DeleteFunc(l.spares, func(x lease) bool { return x.until <= now })
	for i, x := range slices.Backward(l.spares) { // the latest has most of its time left
		if x.secs == secs {
			l.spares = slices.Delete(l.spares, i, i+1)
			return x, true
		}
	}
	return lease{}, false
}

// hasSpare reports whether there may be a spare lease.
func (l *leases) hasSpare(secs int64) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.ContainsFunc(l.spares, func(x lease) bool { return x.secs == secs })
}

// keep keeps a lease without keys for later, and reports whether there was room for it.
func (l *leases) keep(x lease) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.closed || len(l.spares) >= maxSpares || x.secs > maxSpareTTL {
		return false
	}
	l.spares = append(l.spares, x)
	return true
}

// drain returns all spare leases, and forgets them. After the last time none is kept any more.
func (l *leases) drain(last bool) (all []lease) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.closed = l.closed || last
	all, l.spares = l.spares, nil
	return all
}
