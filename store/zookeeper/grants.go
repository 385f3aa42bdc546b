package zookeeper

import (
	"path"

	"github.com/holdfast-go/holdfast/store/queue"
)

// grantCache holds the granted entries that the places of one key have read. Without it, each waiter for a permit or a read
// lock would read the node of every holder. zkStore.mu guards it.
//
// A cached entry cannot grant too much, because it stands for a read that would have had the same result:
//   - The cache never says which nodes exist. An entry is used only for a node that the caller has just listed. If that node
//     has been deleted since, it still counts, as it would after a quicker read. That can only delay a grant. For the tokens
//     of readers, see [connection.writeGrants].
//   - A [ticket] identifies one node, even if a later node has the same name.
//   - The kind, limit, slots and token of a granted entry never change, see package queue. Its labels and its version may, so
//     code that shows or rewrites a granted entry does not use the cache.
type grantCache struct {
	users   int                    // This many places refer to the cache.
	entries map[ticket]queue.Entry // The map is replaced and never modified, so it can be read without the mutex.
}

// head returns the entries of tickets up to at least the first waiter. The caller must have reserved the place.
func (p *place) head(c *connection, tickets []ticket) (queue.Queue, error) {
	cached := p.cachedGrants()
	var q queue.Queue
	for _, t := range tickets {
		e, ok := cached[t]
		if !ok {
			break
		}
		q = append(q, e)
	}

	firstReads := readsAtOnce
	if len(cached) > 0 {
		// Expect a new holder for each one that has left, and then the first waiter. One more may leave meanwhile.
		departed := len(cached) - len(q)
		firstReads = min(departed+2, maxReadsAtOnce)
	}
	q, err := p.appendEntries(c, q, tickets[len(q):], firstReads, hasWaiter)
	if err != nil {
		return nil, err
	}
	granted := grantsByTicket(tickets, q)
	p.locked(func() { p.grants.entries = granted })
	return q, nil
}

// grantsByTicket returns the granted entries at the head of q, which was read for tickets and lacks the nodes that were gone.
func grantsByTicket(tickets []ticket, q queue.Queue) map[ticket]queue.Entry {
	granted := make(map[ticket]queue.Entry)
	for _, t := range tickets {
		if len(q) == 0 || !q[0].Granted {
			break
		}
		if path.Base(q[0].Name) == t.name {
			granted[t] = q[0]
			q = q[1:]
		}
	}
	return granted
}

// cachedGrants returns the entries in the cache of the place's key, and keeps that cache until leaveGrantCache.
func (p *place) cachedGrants() map[ticket]queue.Entry {
	p.s.mu.Lock()
	defer p.s.mu.Unlock()
	if p.grants == nil {
		if p.s.grants[p.key.key] == nil {
			p.s.grants[p.key.key] = new(grantCache)
		}
		p.grants = p.s.grants[p.key.key]
		p.grants.users++
	}
	return p.grants.entries
}

// leaveGrantCache drops the cache of the place's key, unless another place uses it; zkStore.mu is held.
func (p *place) leaveGrantCache() {
	if p.grants == nil {
		return
	}
	p.grants.users--
	if p.grants.users == 0 {
		delete(p.s.grants, p.key.key)
	}
	p.grants = nil
}
