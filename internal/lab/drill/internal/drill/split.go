//go:build unix

package drill

import (
	"slices"
	"strings"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/holdfast-go/holdfast/internal/redistest"
)

// Clients of a Sentinel set log in, though anybody may come in without. When the primary begins to want
// the password, they stay, and the replica and the Sentinels are out.
const (
	defaultUser = "default"
	password    = "drill"
)

// split is a partition with the primary and the holder on one side, and all others on the other. It closes the connections of
// the replica and the Sentinels on the primary, so no Locker can notice it.
func (b *batch) split() {
	set := b.Servers.set
	admin := b.admin()
	// The new primary needs a replica of its own, or it would refuse all locks with WithReplicas until the end.
	b.awaitReplica(redistest.Start(b.t, redistest.ReplicaOf(set.Replica)))
	b.begin()
	for i, addr := range b.Servers.all() {
		proxy := b.holder.proxies[i]
		if addr == set.Primary.Addr() {
			proxy = b.rival.proxies[i]
		}
		proxy.Hang()
		defer proxy.Heal()
	}
	b.shutOut(admin, isReplica, isSentinel)
	time.Sleep(b.Partition)
	await(takeLimit, b.hasAll("rival")) // a short partition would end within the grace period
	b.must(admin.ConfigSet(b.t.Context(), "requirepass", "").Err())
}

// failoverBehind cuts the replica off, and kills the primary some time later.
func (b *batch) failoverBehind() {
	b.shutOut(b.admin(), isReplica)
	time.Sleep(3 * b.TTL / 2)
	b.failover()
}

func (b *batch) failover() {
	b.begin()
	b.Servers.set.Primary.Kill()
	b.Servers.set.WaitFailover(30 * time.Second)
	b.Servers.set.Primary.Restart() // it becomes the replica
}

// admin returns a client of the primary that can log in.
func (b *batch) admin() *redis.Client {
	return b.Servers.set.Primary.Client(func(o *redis.Options) { o.Username, o.Password = defaultUser, password })
}

// What CLIENT LIST says of the connections of others.
func isSentinel(field string) bool { return strings.HasPrefix(field, "name=sentinel-") }
func isReplica(field string) bool  { return strings.HasPrefix(field, "flags=S") }

// shutOut lets a server want the password, and closes the connections of some kinds.
func (b *batch) shutOut(admin *redis.Client, kinds ...func(field string) bool) {
	ctx := b.t.Context()
	b.must(admin.ConfigSet(ctx, "requirepass", password).Err())
	list, err := admin.ClientList(ctx).Result()
	b.must(err)
	for line := range strings.Lines(list) {
		fields := strings.Fields(line)
		if !slices.ContainsFunc(kinds, func(is func(string) bool) bool { return slices.ContainsFunc(fields, is) }) {
			continue
		}
		addr := strings.TrimPrefix(fields[1], "addr=")
		if err := admin.ClientKill(ctx, addr).Err(); err != nil && !strings.Contains(err.Error(), "No such client") {
			b.t.Fatal(err)
		}
	}
}
