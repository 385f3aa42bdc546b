package link

import (
	"context"
	"errors"

	"github.com/redis/go-redis/v9"

	"github.com/holdfast-go/holdfast/internal/redis/script"
)

// A Sentinel client's dialer asks the Sentinels for the primary, so a new connection is always right.
// An old one may lead to a former primary, which goes on accepting writes for seconds after a
// failover. go-redis reports a switch to nobody, but it closes all connections of its own pools at
// once, and counts them in PoolStats.
//
// So a Link makes sure that those pools have a connection, and replaces its own whenever that count
// changes. The count also changes for other reasons, which costs a needless dial.

var errSwitched = errors.New("no reply, and the Sentinels may have named another primary")

// epoch returns a number that changes when the primary may have changed.
func (l *Link) epoch() uint32 {
	if !l.sentinel {
		return l.switches.Load()
	}
	_, removed := poolCounts(l.client)
	return l.switches.Load() + removed
}

// watchPrimary returns the epoch for a connection that is about to be dialed.
func (l *Link) watchPrimary(ctx context.Context) (uint32, error) {
	if !l.sentinel {
		return l.epoch(), nil
	}
	if open, removed := poolCounts(l.client); open > 0 {
		return l.switches.Load() + removed, nil
	}
	// HELLO needs no permission, and any reply leaves the connection in the pool.
	hello := redis.NewCmd(ctx, "hello", l.client.Options().Protocol)
	client := withHooks(l.client, divert{})
	err := detach(ctx, l.group, []redis.Cmder{&script.Single{Cmd: hello}}, func(cmds []redis.Cmder) error {
		return client.Process(ctx, cmds[0])
	})
	open, removed := poolCounts(l.client)
	if open == 0 && err != nil {
		return 0, err
	}
	return l.switches.Load() + removed, nil
}

// poolCounts returns how many connections the pools of client have, and how many they have ever removed.
func poolCounts(client *redis.Client) (open, removed uint32) {
	stats := client.PoolStats()
	open, removed = stats.TotalConns, stats.StaleConns
	if pipelines := stats.PipelineStats; pipelines != nil {
		open, removed = open+pipelines.TotalConns, removed+pipelines.StaleConns
	}
	return open, removed
}
