package memredis

import (
	"cmp"
	"crypto/rand"
	"fmt"
	"maps"
)

// replication is what INFO replication says of a primary.
type replication struct {
	id, former           string
	offset, formerOffset int64 // they count commands
	replicas             int
}

func (r *replication) info() string {
	return fmt.Sprintf("# Replication\r\nrole:master\r\nconnected_slaves:%d\r\nmaster_replid:%s\r\nmaster_replid2:%s\r\nmaster_repl_offset:%d\r\nsecond_repl_offset:%d\r\n",
		r.replicas, r.id, cmp.Or(r.former, "0000"), r.offset, cmp.Or(r.formerOffset, -1))
}

// SetReplicas makes the server describe itself as a primary with n replicas. Until then INFO says nothing of replication.
func (s *Server) SetReplicas(n int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.replication == nil {
		s.replication = &replication{id: rand.Text()}
	}
	s.replication.replicas = n
}

// Succeed makes the server a promoted replica of primary, with the data that this has now. SetReplicas must have been called
// for that.
func (s *Server) Succeed(primary *Server) {
	primary.mu.Lock()
	keys, r := maps.Clone(primary.keys), *primary.replication
	primary.mu.Unlock()
	s.mu.Lock()
	defer s.mu.Unlock()
	s.keys, s.replication = keys, &replication{id: rand.Text(), former: r.id, offset: r.offset, formerOffset: r.offset + 1}
}
