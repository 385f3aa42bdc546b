package clients

import (
	"context"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/holdfast-go/holdfast/internal/bound"
	"github.com/holdfast-go/holdfast/internal/refusal"
)

// slotlessTimeout is how long a primary without slots may take to show that it is alive.
const slotlessTimeout = 500 * time.Millisecond

// Retired reports whether server is a primary of a Cluster that has no slots and does not reply. Redis 7.0 lists a
// dead primary like that after it was replaced, until CLUSTER FORGET. One that replies may be importing its first keys.
func (c Client) Retired(ctx context.Context, server *redis.Client) bool {
	if !c.slotless(ctx, server) {
		return false
	}
	limited, cancel := context.WithTimeout(ctx, slotlessTimeout)
	defer cancel()
	_, err := bound.Run(limited, func(ctx context.Context) (string, error) { return server.Ping(ctx).Result() })
	_, refused := refusal.Text(err)
	return err != nil && !refused
}

// slotless reports whether a Cluster client routes no key to server. It uses the layout that the client has loaded.
func (c Client) slotless(ctx context.Context, server *redis.Client) bool {
	cluster, ok := c.Inner.(interface {
		MasterForKey(context.Context, string) (*redis.Client, error)
	})
	if !ok {
		return false
	}
	for n := range 1 << 16 { // the keys of two bytes have all checksums, and so all slots
		owner, err := cluster.MasterForKey(ctx, string([]byte{byte(n >> 8), byte(n)}))
		if err != nil || owner.Options().Addr == server.Options().Addr { // a failed owner is not named, and may be server
			return false
		}
	}
	return true
}
