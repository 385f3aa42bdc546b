package memredis

import (
	"cmp"
	"crypto/rand"
	"fmt"
	"maps"
	"strings"
)

// replication is what INFO replication says of a primary.
type replication struct {
	id, former           string
	offset, formerOffset int64 // they count commands
	replicas             int

	// promotedAt is the offset at which a replica was promoted that still counts as connected, or 0.
	promotedAt int64
}

func (r *replication) info() string {
	var lines strings.Builder
	for i := range r.replicas {
		acked := r.offset
		if i == 0 && r.promotedAt != 0 {
			acked = r.promotedAt
		}
		fmt.Fprintf(&lines, "slave%d:ip=127.0.1.%d,port=6379,state=online,offset=%d,lag=0\r\n", i, i+1, acked)
	}
	return fmt.Sprintf("# Replication\r\nrole:master\r\nconnected_slaves:%d\r\n%smaster_replid:%s\r\nmaster_replid2:%s\r\nmaster_repl_offset:%d\r\nsecond_repl_offset:%d\r\n",
		r.replicas, &lines, r.id, cmp.Or(r.former, "0000"), r.offset, cmp.Or(r.formerOffset, -1))
}

// SetReplicas makes the server describe itself as a primary with n replicas, which confirm each write at once.
// Until then INFO says nothing of replication.
func (s *Server) SetReplicas(n int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.replication == nil {
		s.replication = &replication{id: rand.Text()}
	}
	s.replication.replicas, s.replication.promotedAt = n, 0
}

// Succeed makes the server a promoted replica of primary, with the data that this has now. SetReplicas must have been called
// for that.
func (s *Server) Succeed(primary *Server) {
	primary.mu.Lock()
	keys, r := maps.Clone(primary.keys), *primary.replication
	primary.replication.promotedAt = r.offset
	primary.mu.Unlock()
	s.mu.Lock()
	defer s.mu.Unlock()
	s.keys, s.replication = keys, &replication{id: rand.Text(), former: r.id, offset: r.offset, formerOffset: r.offset + 1}
}
