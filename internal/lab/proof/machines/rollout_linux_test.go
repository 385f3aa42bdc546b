package machines

import (
	"context"
	"crypto/rand"
	"fmt"
	"log/slog"
	"net"
	"regexp"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/internal/redistest"
)

// This file needs a system on which all of 127.0.0.0/8 is loopback, so that each Sentinel can have an address of its own.

// alarmCounter is a log that counts the warnings about an isolated primary.
type alarmCounter struct{ atomic.Int32 }

func (c *alarmCounter) Write(line []byte) (int, error) {
	if strings.Contains(string(line), "is isolated") {
		c.Add(1)
	}
	return len(line), nil
}

// longSilence matches a Sentinel's connection that has been idle for at least 8 s, so the Lockers have had time to judge it.
var longSilence = regexp.MustCompile(`-cmd age=\d+ idle=([89]|\d\d+) `)

// The primary goes on listing the Sentinels whose pods have vanished, so four are silent and only two reply.
func TestRolloutOfSentinelsAndALostNode(t *testing.T) {
	redistest.Long(t)
	t.Parallel()
	redistest.NeedVersion(t, 7, 0)
	fromAllOfLoopback := redistest.WithConfig("protected-mode", "no")
	set, n, vanish := redistest.StartSentinel(t, fromAllOfLoopback), newNetwork(t, false), faults["vanished"]

	var successors sync.Map // Clients reach a new Sentinel by the address of the former one, as by a DNS name.
	newClient := func() *redis.Client {
		return set.Client(func(o *redis.FailoverOptions) {
			o.Dialer = func(ctx context.Context, network, addr string) (net.Conn, error) {
				if successor, ok := successors.Load(addr); ok {
					addr = successor.(string)
				}
				return n.dial(ctx, network, addr)
			}
		})
	}
	alarms := new(alarmCounter)
	newLocker := func() *holdfast.Locker {
		l, err := holdfast.New(newClient(), holdfast.WithWait(patience), holdfast.WithLogger(slog.New(slog.NewTextHandler(alarms, nil))))
		require.NoError(t, err)
		t.Cleanup(func() { _ = l.Close() })
		return l
	}
	plain, running := newClient(), newLocker()
	require.NoError(t, plain.Ping(t.Context()).Err())
	held, err := running.Acquire(t.Context(), "old", holdfast.WithTTL(10*time.Minute))
	require.NoError(t, err)

	var sentinels []*redistest.Server
	for i, old := range set.Sentinels {
		vanish(n, old)
		ownAddress := redistest.WithConfig("bind-source-addr", fmt.Sprint("127.0.0.", i+2), "sentinel", "announce-ip 127.0.0.1")
		sentinels = append(sentinels, set.StartSpareSentinel(fromAllOfLoopback, ownAddress))
		successors.Store(old.Addr(), sentinels[i].Addr())
	}
	clients := func() string { return set.Primary.Admin().ClientList(t.Context()).Val() }
	redistest.Eventually(t, patience, "the new Sentinels connect", func() bool { return strings.Count(clients(), "-cmd ") == 6 })

	vanish(n, set.Replica)
	vanish(n, sentinels[2])
	young, err := running.Acquire(t.Context(), "young", holdfast.WithTTL(10*time.Minute))
	require.NoError(t, err)
	redistest.Eventually(t, patience, "four Sentinels are silent", func() bool { return len(longSilence.FindAllString(clients(), -1)) >= 4 })

	require.Zero(t, alarms.Load())
	redistest.Eventually(t, patience, "the plain client works", func() bool { return plain.SetNX(t.Context(), rand.Text(), 1, time.Second).Val() })
	for _, l := range []*holdfast.Locker{running, newLocker()} {
		_, err := l.Acquire(t.Context(), rand.Text())
		require.NoError(t, err)
	}
	require.NoError(t, held.Err())
	require.NoError(t, young.Err(), "no replica has it")
	require.Zero(t, alarms.Load())

	// With only one Sentinel left, the others may be on the far side of a split.
	vanish(n, sentinels[1])
	redistest.Eventually(t, patience, "the primary is isolated", func() bool { return young.Err() != nil })
	require.ErrorContains(t, young.Err(), "is isolated")
	redistest.Eventually(t, patience, "the log has the alarm", func() bool { return alarms.Load() > 0 })
}
