package redistest

import (
	"context"
	"strings"
)

// StartReplica starts a replica of s, with TLS if s has it, and returns it when it is in sync.
func (s *Server) StartReplica(opts ...Option) *Server {
	s.t.Helper()
	sameTLS := func(c *config) { c.tls = s.config.tls }
	replica := Start(s.t, append([]Option{ReplicaOf(s), sameTLS}, opts...)...)
	Eventually(s.t, startLimit, "the replica is in sync", func() bool {
		return strings.Contains(replica.Admin().Info(context.Background(), "replication").Val(), "master_link_status:up")
	})
	return replica
}
