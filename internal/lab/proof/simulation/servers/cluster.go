package servers

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/holdfast-go/holdfast/internal/redis/keyspace"
)

// RejoinTime is how long a primary of a Cluster refuses commands after its start.
const RejoinTime = 2 * time.Second

// member is what a server knows of its Cluster.
type member struct {
	id     string
	layout []slotRange // in order
	move   *Move       // from or to this member; nil: none
}

type slotRange struct {
	first, last int
	owner       *Server
}

// FormCluster makes all servers of the site one Cluster, in which the primaries have equal shares of the slots.
func (site *Site) FormCluster(primaries ...*Server) {
	var layout []slotRange
	for i, p := range primaries {
		layout = append(layout, slotRange{i * keyspace.Slots / len(primaries), (i+1)*keyspace.Slots/len(primaries) - 1, p})
	}
	for _, s := range site.all {
		s.member = &member{id: site.newID(), layout: slices.Clone(layout)}
	}
}

// HearOfFailover tells a member that next has the slots of old. It does nothing outside of a Cluster.
func (s *Server) HearOfFailover(old, next *Server) {
	if s.member == nil {
		return
	}
	for i, r := range s.member.layout {
		if r.owner == old {
			s.member.layout[i].owner = next
		}
	}
}

// owner returns the primary of key, as far as the member knows.
func (s *Server) owner(key string) *Server {
	return s.member.layout[s.member.rangeOf(keyspace.Slot(key))].owner
}

func (m *member) rangeOf(slot int) int {
	return slices.IndexFunc(m.layout, func(r slotRange) bool { return slot <= r.last })
}

// Move is a hash slot on its way to another primary.
type Move struct {
	slot     int
	from, to *Server
}

// BeginMove marks a slot of s as migrating, and as importing on another primary.
func (s *Server) BeginMove(slot int, to *Server) *Move {
	m := &Move{slot, s, to}
	s.member.move, to.member.move = m, m
	return m
}

// Keys migrates the keys of the slot.
func (m *Move) Keys() {
	for _, key := range slices.Sorted(maps.Keys(m.from.data.Keys)) {
		if keyspace.Slot(key) != m.slot || m.from.Do("EXISTS", key) == int64(0) {
			continue
		}
		v := m.from.data.Keys[key]
		if v.End != 0 { // MIGRATE sends what is left
			v.End += m.from.Behind - m.to.Behind
		}
		m.to.data.Keys[key] = v
		delete(m.from.data.Keys, key)
	}
	m.from.replicate()
	m.to.replicate()
}

// Finish tells all members of the slot's new owner.
func (m *Move) Finish() {
	for _, s := range m.from.site.all {
		i := s.member.rangeOf(m.slot)
		r := s.member.layout[i]
		parts := []slotRange{{r.first, m.slot - 1, r.owner}, {m.slot, m.slot, m.to}, {m.slot + 1, r.last, r.owner}}
		parts = slices.DeleteFunc(parts, func(r slotRange) bool { return r.first > r.last })
		s.member.layout, s.member.move = slices.Replace(s.member.layout, i, i+1, parts...), nil
	}
}

// redirect returns nil if s runs a command with these keys.
func (s *Server) redirect(keys []string, asking bool) error {
	if s.member == nil || len(keys) == 0 {
		return nil
	}
	slot, owner, m := keyspace.Slot(keys[0]), s.owner(keys[0]), s.member.move
	if slices.ContainsFunc(keys[1:], func(key string) bool { return keyspace.Slot(key) != slot }) {
		return refusal("CROSSSLOT Keys in request don't hash to the same slot")
	}
	isRejoining := s.primary == nil && time.Since(s.startedAt) < RejoinTime
	if isRejoining || s.isInMinority() {
		return refusal("CLUSTERDOWN The cluster is down")
	}
	if m != nil && m.slot == slot && (s == m.from || asking) {
		switch present := int(s.Do("EXISTS", keys...).(int64)); {
		case present == len(keys), s == m.to && len(keys) == 1:
			return nil
		case present == 0 && s == m.from:
			return refusal(fmt.Sprintf("ASK %d %s", slot, m.to.Addr()))
		}
		return refusal("TRYAGAIN Multiple keys request during rehashing of slot")
	}
	if owner != s {
		return refusal(fmt.Sprintf("MOVED %d %s", slot, owner.Addr()))
	}
	return nil
}

func (s *Server) clusterCommand(name string) any {
	switch name {
	case "slots":
		return s.clusterSlots()
	case "nodes":
		return s.clusterNodes()
	}
	return refusal("ERR unknown subcommand '" + name + "'") // after SHARDS, clients ask for SLOTS
}

func (s *Server) clusterSlots() (entries []any) {
	for _, r := range s.member.layout {
		entry := []any{int64(r.first), int64(r.last), []any{r.owner.ip, int64(port), r.owner.member.id}}
		for _, replica := range s.site.all {
			if replica.primary == r.owner {
				entry = append(entry, []any{replica.ip, int64(port), replica.member.id})
			}
		}
		entries = append(entries, entry)
	}
	return entries
}

// clusterNodes returns what a Locker reads of CLUSTER NODES.
func (s *Server) clusterNodes() string {
	var b strings.Builder
	for _, node := range s.site.all {
		flags := "master"
		pingSent, timedOut := s.pingTo(node)
		switch {
		case node == s:
			flags = "myself,master"
		case timedOut:
			flags = "master,fail?"
		}
		fmt.Fprintf(&b, "%s %s@1 %s - %d 0 1 connected", node.member.id, node.Addr(), flags, pingSent)
		for _, r := range s.member.layout {
			if r.owner == node {
				fmt.Fprintf(&b, " %d-%d", r.first, r.last)
			}
		}
		if m := s.member.move; m != nil && m.from == s && node == s {
			fmt.Fprintf(&b, " [%d->-%s]", m.slot, m.to.member.id)
		}
		b.WriteString("\n")
	}
	return b.String()
}
