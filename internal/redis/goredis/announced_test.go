package goredis_test

import (
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast/internal/redis/goredis"
	"github.com/holdfast-go/holdfast/internal/redis/keyspace"
	"github.com/holdfast-go/holdfast/internal/redis/route"
	"github.com/holdfast-go/holdfast/internal/redis/wire"
	"github.com/holdfast-go/holdfast/internal/redistest"
	"github.com/holdfast-go/holdfast/store/group"
)

// An announced address leads to the server that the client has for that member, however it reaches that.
func TestAnnouncedAddresses(t *testing.T) {
	set := redistest.StartCluster(t, 2)
	seed := set.Nodes[0].Addr()
	for name, o := range map[string]redis.ClusterOptions{
		"as they are":        {Addrs: []string{seed}},
		"loopback":           {Addrs: []string{byName(seed)}, Dialer: dialByName, MaintNotificationsConfig: noLookups},
		"translated":         {Addrs: []string{seed}, Dialer: dialByName, NewClient: translate},
		"behind one gateway": {Addrs: []string{seed}, NewClient: behindGateway},
	} {
		t.Run(name, func(t *testing.T) {
			client, ctx := closing(t, redis.NewClusterClient(&o)), t.Context()
			adapter := goredis.Adapt(client)
			for member, key := range []string{"b", "a"} {
				located, err := adapter.Locate(ctx, key)
				require.NoError(t, err)
				require.Equal(t, located, adapter.Resolve(set.Nodes[member].Addr()))
			}

			sender, slot := newRouter(t, client).Sender(wire.Ordinary), keyspace.Slot("b")
			incr := func() { require.NoError(t, sender.Send(ctx, wire.New("incr", "{b}"+name)).Err) }
			for _, to := range []int{1, 0} {
				incr()
				set.BeginMove(slot, to)
				set.MoveKeys(slot, to)
				incr() // ASK
				set.FinishMove(slot, to)
				incr() // MOVED
			}
			require.Equal(t, "6", set.Nodes[0].Admin().Get(ctx, "{b}"+name).Val())
		})
	}
}

func TestNewMemberBehindAGatewayIsNotTheOldOne(t *testing.T) {
	only := redistest.StartCluster(t, 1).Nodes[0].Addr()
	adapter := goredis.Adapt(closing(t, redis.NewClusterClient(&redis.ClusterOptions{Addrs: []string{only}, NewClient: behindGateway})))
	located, err := adapter.Locate(t.Context(), "k")
	require.NoError(t, err)
	require.Equal(t, located, adapter.Resolve(only))
	require.NotEqual(t, located, adapter.Resolve("127.0.0.1:1")) // never dialed
}

// If the Router cannot reach a member under its announced address, the client decides again.
func TestAnnouncedAddressIsUnreachable(t *testing.T) {
	set, ctx := redistest.StartCluster(t, 2), t.Context()
	client := closing(t, redis.NewClusterClient(&redis.ClusterOptions{Addrs: []string{byName(set.Nodes[0].Addr())}, Dialer: dialByName, MaintNotificationsConfig: noLookups}))
	adapter := goredis.Adapt(client)
	adapter.Resolve = func(string) string { return "nowhere.test:1" }
	r := route.New(adapter, route.Owner{Context: ctx, Group: new(group.Group)})
	defer r.Close(time.Minute)
	require.NoError(t, r.Sender(wire.Ordinary).Send(ctx, wire.New("incr", "b")).Err)
	r.Reload()
	redistest.Eventually(t, time.Minute, "the Router's own layout", func() bool {
		server, err := r.ServerOf(ctx, "b")
		return err == nil && server.Addr() == "nowhere.test:1"
	})
	require.NoError(t, r.Sender(wire.Ordinary).Send(ctx, wire.New("incr", "b")).Err)
}
