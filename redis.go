package holdfast

import (
	"context"

	"github.com/redis/go-redis/v9"

	"github.com/holdfast-go/holdfast/internal/redis/clients"
	"github.com/holdfast-go/holdfast/internal/redis/redisstore"
)

// redisStore is one Redis as a Store: package redisstore, and what it can keep and promise.
type redisStore struct{ *redisstore.Store }

// CheckCall refuses WithReplicas for a client whose servers are not known.
func (s redisStore) CheckCall(c CallSettings) error {
	if c.Replicas > 0 && s.Client.Pooled() {
		return invalid("WithReplicas does not know how to use a client of type %T", s.Client.UniversalClient)
	}
	return nil
}

func (redisStore) KeepsKinds() {}

// Guarantees tells what one Redis promises, whether or not it has replicas: that is a matter of
// the day. Replicas do not help where a Ring takes a lock on another shard.
func (s redisStore) Guarantees(c CallSettings) Guarantees {
	g := Guarantees{Tokens: TokensClockFloor, Fair: true}
	if c.Replicas > 0 && s.Client.Kind != clients.Ring {
		g.Failover = KeptIfAcknowledged
	}
	return g
}

// checkClient refuses a nil client, also one inside an interface.
func checkClient(client redis.UniversalClient) error {
	if clients.IsNil(client) {
		return invalid("nil client")
	}
	return nil
}

// needRedis refuses a call that only one Redis has, and one without a context.
func (l *Locker) needRedis(ctx context.Context, what string) error {
	switch {
	case l == nil || l.config == nil:
		return invalid("nil or zero Locker")
	case l.redis == nil:
		return invalid("%s: this store cannot do that, only one Redis can", what)
	case ctx == nil:
		return invalid("nil context")
	}
	return nil
}
