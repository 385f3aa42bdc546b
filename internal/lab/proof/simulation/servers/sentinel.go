package servers

import (
	"fmt"
	"strconv"
)

// MasterName is what Sentinels call the primary.
const MasterName = "main"

// StartSentinel returns a Sentinel that names s.
func (s *Server) StartSentinel() *Server {
	sentinel := s.site.Start(s.distance)
	sentinel.Name, sentinel.named = fmt.Sprint("sentinel", len(s.site.all)), s
	return sentinel
}

// Elect makes a Sentinel name another primary to those who ask.
func (s *Server) Elect(primary *Server) { s.named = primary }

// Announce is Elect, and tells the Sentinel's subscribers.
func (s *Server) Announce(old, primary *Server) {
	s.Elect(primary)
	if !s.IsDown() {
		s.deliver("message", "+switch-master", fmt.Sprintf("%s %s %d %s %d", MasterName, old.ip, port, primary.ip, port))
	}
}

func (s *Server) sentinelCommand(name string) any {
	if name == "sentinels" { // clients are given all of them
		return []any{}
	}
	return []any{s.named.ip, strconv.Itoa(port)}
}
