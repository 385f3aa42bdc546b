package redisconn

import (
	"context"
	"net"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

// scriptedCluster is a Cluster whose Do calls a function with the number of the command, from 1. It has no other methods.
type scriptedCluster struct {
	Cluster
	sent atomic.Int32
	do   func(ctx context.Context, n int32, cmd Command) error
}

func (c *scriptedCluster) Do(ctx context.Context, cmd Command) Reply {
	return Reply{Err: c.do(ctx, c.sent.Add(1), cmd)}
}

func TestIntroductionEndsWithTheFirstReply(t *testing.T) {
	const limit = time.Second + askNextAfter/2
	hang := func(ctx context.Context) error { <-ctx.Done(); return ctx.Err() }
	for name, c := range map[string]struct {
		do   func(ctx context.Context, n int32, cmd Command) error
		sent int32
		took time.Duration
	}{
		"a healthy primary gets one command": {func(context.Context, int32, Command) error { return nil }, 1, 0},
		"an error is a reply too":            {func(context.Context, int32, Command) error { return ServerError("CLUSTERDOWN") }, 1, 0},
		"a closed client":                    {func(context.Context, int32, Command) error { return ErrClosed }, 1, 0},
		"the former primary is frozen": {func(ctx context.Context, n int32, cmd Command) error {
			if len(cmd.Keys) > 0 || n < 4 {
				return hang(ctx)
			}
			return nil
		}, 4, 3 * askNextAfter},
		"another member is dead": {func(ctx context.Context, n int32, _ Command) error {
			switch n {
			case 1:
				return hang(ctx)
			case 2:
				return net.ErrClosed
			}
			return nil
		}, 3, askNextAfter},
		"all are dead":   {func(context.Context, int32, Command) error { return net.ErrClosed }, maxIntroductions, 0},
		"all are frozen": {func(ctx context.Context, _ int32, _ Command) error { return hang(ctx) }, maxIntroductions, limit},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				ctx, cancel := context.WithTimeout(t.Context(), limit)
				defer cancel()
				client, began := &scriptedCluster{do: c.do}, time.Now()
				adapt(client).Introduce(ctx, "k")
				require.Equal(t, c.took, time.Since(began))
				require.Equal(t, c.sent, client.sent.Load())
			})
		})
	}
}
