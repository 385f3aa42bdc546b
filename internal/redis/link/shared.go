package link

import (
	"context"
	"slices"
	"sync"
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
	router *Router // nil: the servers are not known, or have no Guard
}

func (s shared) Process(ctx context.Context, cmd redis.Cmder) error {
	return s.ProcessAll(ctx, []redis.Cmder{cmd})
}

func (s shared) ProcessAll(ctx context.Context, cmds []redis.Cmder) error {
	send := func(cmds []redis.Cmder) {
		_ = detach(ctx, s.group, cmds, func(copies []redis.Cmder) error { return s.send(ctx, copies) }) // each has its error
	}
	byLink := make(map[*Link][]redis.Cmder, 1)
	for _, cmd := range cmds {
		var l *Link
		if s.router != nil {
			l, _ = s.router.LinkFor(ctx, FirstKey(cmd)) // without the layout the command fails too
		}
		byLink[l] = append(byLink[l], cmd)
	}
	var wg sync.WaitGroup
	for l, cmds := range byLink {
		guarded := func() {
			if l == nil {
				send(cmds)
			} else {
				l.throughPool(ctx, cmds, send)
			}
		}
		if len(byLink) == 1 {
			guarded()
		} else {
			wg.Go(guarded) // ends with ctx at the latest
		}
	}
	wg.Wait()
	return clients.Spread(nil, cmds...)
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
