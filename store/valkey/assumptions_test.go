// Code generated from store/rueidis by "go test ./internal/tests -run Valkey -update-valkey". DO NOT EDIT.

package valkey

import (
	"context"
	"errors"
	"net"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	driver "github.com/valkey-io/valkey-go"

	"github.com/holdfast-go/holdfast/internal/faultproxy"
	"github.com/holdfast-go/holdfast/internal/redistest"
	"github.com/holdfast-go/holdfast/store/redisconn"
)

// These tests hold what the package comment says of the client.

var echo = redisconn.Command{Args: []string{"echo", "x"}}

func proxied(t *testing.T) (adapter, *faultproxy.Proxy) {
	proxy := faultproxy.New(t, redistest.Start(t).Addr())
	const smallestQueue = 8
	return adapter{connect(t, driver.ClientOption{InitAddress: []string{proxy.Addr()}, RingScaleEachConn: smallestQueue, ConnWriteTimeout: time.Hour})}, proxy
}

func dial(t *testing.T, a adapter) *conn {
	c, err := a.Connect(t.Context(), "")
	require.NoError(t, err)
	t.Cleanup(func() { _ = c.Close() })
	return c.(*conn)
}

func TestAssumeOnlySentCommandsAreWatched(t *testing.T) {
	for name, send := range map[string]func(*conn) error{
		"Do":    func(c *conn) error { return c.Do(t.Context(), echo).Err },
		"DoAll": func(c *conn) error { return c.DoAll(t.Context(), []redisconn.Command{echo})[0].Err },
	} {
		t.Run(name, func(t *testing.T) {
			a, proxy := proxied(t)
			c := dial(t, a)
			proxy.Inject(faultproxy.Rule{Match: faultproxy.Command("echo"), Times: 1, Do: faultproxy.DropReplyAndClose()})
			err := send(c)
			require.Error(t, err)
			require.NotErrorIs(t, err, redisconn.ErrNotSent)
			redistest.Eventually(t, time.Minute, "nothing is sent any more", func() bool { return errors.Is(send(c), redisconn.ErrNotSent) })
			require.Equal(t, 1, proxy.Count("echo"))
		})
	}
}

func TestAssumeCanceledCommandsReturn(t *testing.T) {
	a, proxy := proxied(t)
	c := dial(t, a)
	held := proxy.Inject(faultproxy.Rule{Match: faultproxy.Command("echo"), Times: 1, Do: faultproxy.HoldReply()})
	defer time.AfterFunc(time.Minute, proxy.CutAll).Stop() // which ends a call that ignores its context
	for range 3 * safeQueueLength {
		ctx, cancel := context.WithTimeout(t.Context(), time.Millisecond)
		require.ErrorIs(t, c.Do(ctx, echo).Err, context.DeadlineExceeded)
		cancel()
	}
	held.Release()
	require.Equal(t, redisconn.Reply{Value: "PONG"}, c.Do(t.Context(), redisconn.Command{Args: []string{"ping"}}))
}

func TestAssumeErrorsOfDials(t *testing.T) {
	a, proxy := proxied(t)
	connect := func() error {
		_, err := a.Connect(t.Context(), "")
		return err
	}
	proxy.Inject(faultproxy.Rule{Match: faultproxy.Command("hello"), Do: faultproxy.Refuse("WRONGPASS no")})
	require.Equal(t, redisconn.ServerError("WRONGPASS no"), connect())
	proxy.Close()
	require.ErrorAs(t, connect(), new(*net.OpError))
	a.client.Close()
	require.ErrorIs(t, connect(), redisconn.ErrClosed)
}

func TestAssumeNodesFollowSentinels(t *testing.T) {
	set := redistest.StartSentinel(t)
	a := adapter{connect(t, driver.ClientOption{InitAddress: set.SentinelAddrs(), Sentinel: driver.SentinelOption{MasterSet: set.MasterName}})}
	c := dial(t, a)
	require.False(t, c.follower.moved())
	set.BeginFailover()
	redistest.Eventually(t, time.Minute, "the new primary", func() bool { return a.Describe().Addr == set.Replica.Addr() })
	require.True(t, c.follower.moved())
}
