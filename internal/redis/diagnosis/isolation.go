package diagnosis

import (
	"context"

	"github.com/holdfast-go/holdfast/internal/contract"
	"github.com/holdfast-go/holdfast/internal/redis/failover"
	"github.com/holdfast-go/holdfast/internal/redis/wire"
	"github.com/holdfast-go/holdfast/internal/refusal"
)

// This file checks whether a primary is cut off from those who can replace it, and whether a Locker would notice that.

const checkIsolation = "isolation"

// checkIsolation adds a finding only if something is wrong. It must come before checkRights, which approves the permissions.
func (s *server) checkIsolation(ctx context.Context) {
	if !s.isPrimary() || s.key == "" || s.x.Grace == 0 {
		return
	}
	isolated, lockerAsks, err := failover.IsIsolated(ctx, s.c, s.x.client.Traits, s.infoText)
	inCluster := s.mode() == "cluster"
	switch {
	case isolated && inCluster:
		s.add(checkIsolation, Bad, "It %s.", contract.IsolatedFromCluster.Isolation())
	case isolated && lockerAsks:
		s.add(checkIsolation, Bad, "It %s.", contract.IsolatedFromSentinels.Isolation())
	case isolated:
		s.add(checkIsolation, Warning, "For Lockers that use Sentinel, it %s. This client does not ask the Sentinels, "+
			"so its Lockers go on, and a lock can have two holders.", contract.IsolatedFromSentinels.Isolation())
	case err != nil && !refusal.IsReply(err):
		s.unknown(checkIsolation, s.why(err))
	case lockerAsks && !inCluster:
		s.checkListPermission(ctx)
	}
}

// checkListPermission tries CLIENT LIST where there are Sentinels. A Locker itself finds out only when a replica is missing.
func (s *server) checkListPermission(ctx context.Context) {
	c := s.x.client
	hasSentinels := c.Inner == wire.Sentinel || c.HearsSentinels || s.hasHiddenSentinels(ctx)
	if !hasSentinels {
		return
	}
	// A primary has no client of this type, so the reply is empty however many others it has.
	_, err := s.text(ctx, "client", "list", "type", "master")
	switch {
	case err == nil, refusal.Passing(err):
	case refusal.IsReply(err):
		s.add(checkRights, Warning, "CLIENT LIST is refused (%s). A Locker cannot see that the primary is cut off from its Sentinels, "+
			"so a network split can give a lock two holders.%s", s.why(err), s.remedy("client|list", err))
	default:
		s.fail(err)
	}
}
