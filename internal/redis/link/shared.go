package link

import (
	"context"
	"slices"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/holdfast-go/holdfast/internal/redis/clients"
	"github.com/holdfast-go/holdfast/store/group"
)

// shared sends commands through the methods of a wrapper, and so through the pool of the client inside.
// Each goes by itself, so that a server that hangs delays no commands for others.
type shared struct {
	client clients.Client
	group  *group.Group
}

func (s shared) Process(ctx context.Context, cmd redis.Cmder) error {
	return s.ProcessAll(ctx, []redis.Cmder{cmd})
}

func (s shared) ProcessAll(ctx context.Context, cmds []redis.Cmder) error {
	return detach(ctx, s.group, cmds, func(copies []redis.Cmder) error { return s.send(ctx, copies) })
}

// send makes a Cluster client reload the layout when a server fails or is silent. By itself it does
// so only after MOVED, which a dead primary never says.
func (s shared) send(ctx context.Context, cmds []redis.Cmder) error {
	if _, ok := s.client.Inner.(*redis.ClusterClient); ok {
		defer time.AfterFunc(stallTime, s.client.Reload).Stop()
	}
	err := clients.Send(ctx, s.client, false, cmds...)
	if slices.ContainsFunc(cmds, func(cmd redis.Cmder) bool { return breaksConn(cmd.Err()) }) {
		s.client.Reload()
	}
	return err
}
