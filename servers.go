package holdfast

import (
	"context"

	"github.com/holdfast-go/holdfast/internal/refusal"
)

// A store may have several servers. Calls for many locks are split by server.

// byServer splits things by the servers of their keys, so that one that hangs delays no other's.
func byServer[T any](l *Locker, all []T, key func(T) string) (parts [][]T) {
	s, ok := l.store.(sharder)
	if !ok || l.oneServer() {
		return [][]T{all}
	}
	leases := make([]Lease, len(all))
	for i := range all {
		leases[i].Key = key(all[i])
	}
	ctx, cancel := context.WithTimeout(context.Background(), minTTL) // it should not ask anybody
	defer cancel()
	err := refusal.Contain(func() error {
		for _, shard := range s.Shards(ctx, leases) {
			part := make([]T, len(shard))
			for i, at := range shard {
				part[i] = all[at]
			}
			parts = append(parts, part)
		}
		return nil
	})
	if err != nil || len(parts) == 0 { // a client that panics here does so in the call, too
		return [][]T{all}
	}
	return parts
}

// oneServer reports whether all keys are known to live on one server, where commands share writes.
func (l *Locker) oneServer() bool { return l.redis != nil && !l.redis.Client.Sharded() }

// maxReleases is how many releases in the background may be under way at a time, while they are answered.
func (l *Locker) maxReleases() int {
	if l.redis != nil && !l.redis.Client.Pooled() { // they share writes
		return 512
	}
	return 16
}
