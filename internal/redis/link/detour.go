package link

import (
	"context"
	"math/rand/v2"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/holdfast-go/holdfast/internal/redis/clients"
	"github.com/holdfast-go/holdfast/internal/redis/keyspace"
	"github.com/holdfast-go/holdfast/internal/refusal"
	"github.com/holdfast-go/holdfast/store/clock"
)

// A Cluster client reloads the layout from one member at a time, and may wait half a minute for the very one that has
// failed. So a Router asks other members where a key is, and goes there until the client has caught up.

const (
	detourTime   = 30 * time.Second
	membersToAsk = 3
)

// detour is the Link that has taken over another one's keys.
type detour struct {
	to    *Link
	until clock.Instant
}

// current returns the Link that stands in for l, or l.
func (l *Link) current() *Link {
	for range membersToAsk { // it may have been replaced in turn
		d := l.detour.Load()
		if d == nil || clock.Early() >= d.until {
			break
		}
		l = d.to
	}
	return l
}

// relocate is for a key whose server has failed or is silent. It returns within a second, and [Router.LinkFor] then names
// the server that the other members of a Cluster name, if they have.
func (r *Router) relocate(ctx context.Context, key string) {
	r.client.Reload()
	cluster, isCluster := r.client.UniversalClient.(*redis.ClusterClient)
	unused, ok := keyspace.Companion(key, "unused")
	// With ClusterSlots the members may be independent servers, each of which would accept any key.
	if !isCluster || cluster.Options().ClusterSlots != nil || !ok || !r.loaded.Load() {
		return
	}
	failed, err := r.LinkFor(ctx, key)
	if err != nil || !failed.relocations.tryStart() {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, maxPatience)
	defer cancel()
	var wg sync.WaitGroup
	for _, member := range otherMembers(ctx, cluster, key, failed.client) {
		wg.Go(func() { // ends with ctx
			to := r.ask(ctx, member, unused)
			if to != nil && to != failed {
				to.detour.Store(nil)
				failed.detour.Store(&detour{to, clock.Now().Add(detourTime)})
				cancel()
			}
		})
	}
	wg.Wait()
}

// ask returns the Link to the server that member names for a key that does not exist, or nil.
func (r *Router) ask(ctx context.Context, member *redis.Client, key string) *Link {
	l := r.linkOf(member)
	cmd := &clients.OnceCmd{Cmd: redis.NewCmd(ctx, "del", key)} // a replica may answer a read
	err := detach(ctx, r.group, []redis.Cmder{cmd}, func(copies []redis.Cmder) error { return member.Process(ctx, copies[0]) })
	if err == nil {
		return l
	}
	if to, ok := r.redirect(l, err); ok && !to.asking {
		return to.link
	}
	return nil
}

// otherMembers returns a replica of the key's primary, and some other primaries, as far as the client knows them.
func otherMembers(ctx context.Context, cluster *redis.ClusterClient, key string, failed *redis.Client) (members []*redis.Client) {
	add := func(member *redis.Client, err error) {
		if err == nil && member != failed && len(members) < membersToAsk && !slices.Contains(members, member) {
			members = append(members, member)
		}
	}
	_ = refusal.Contain(func() error { // hooks of the client may run
		add(cluster.SlaveForKey(ctx, key))
		for range 4 * membersToAsk {
			add(cluster.MasterForKey(ctx, strconv.Itoa(rand.Int())))
		}
		return nil
	})
	return members
}

// throttle lets something start at most once in stallTime.
type throttle struct{ next atomic.Int64 }

func (t *throttle) tryStart() bool {
	now, next := clock.Now(), t.next.Load()
	return int64(now) >= next && t.next.CompareAndSwap(next, int64(now.Add(stallTime)))
}
