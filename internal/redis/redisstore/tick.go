package redisstore

import (
	"context"
	"strconv"
	"time"

	"github.com/holdfast-go/holdfast/internal/redis/failover"
	"github.com/holdfast-go/holdfast/internal/redis/keyspace"
	"github.com/holdfast-go/holdfast/internal/redis/script"
	"github.com/holdfast-go/holdfast/internal/redis/wire"
	"github.com/holdfast-go/holdfast/store/clock"
)

// LastTick returns the latest tick of a job that has succeeded, or the zero time, and the server's time.
func (s *Store) LastTick(ctx context.Context, key string) (last, now time.Time, err error) {
	reply, err := s.run(ctx, s.ordinary, tickScript, repeatable, 1, keyspace.Tick(key))
	for awaitGrace(ctx, err) { // in which others repeat their records
		reply, err = s.run(ctx, s.ordinary, tickScript, repeatable, 1, keyspace.Tick(key))
	}
	if ms, bad := strconv.ParseInt(script.Field[string](reply, 0), 10, 64); bad == nil {
		last = time.UnixMilli(ms)
	}
	return last, time.UnixMilli(script.Field[int64](reply, 1)), err
}

// RecordTick remembers for keep that a tick has succeeded, unless a later one has.
func (s *Store) RecordTick(ctx context.Context, key string, tick time.Time, keep time.Duration) error {
	changes := s.failover.Changes()
	_, err := s.run(ctx, s.ordinary, tickScript, repeatable, 1, keyspace.Tick(key), tick.UnixMilli(), clock.Millis(keep))
	if err == nil {
		s.failover.Remember(failover.Write{Kind: failover.RecordedTick, Key: key, Value: tick.UnixMilli(), Keep: keep}, changes)
	}
	return err
}

// ForgetTick implements [store.TickForgetter].
func (s *Store) ForgetTick(ctx context.Context, key string, from time.Time) error {
	_, err := s.run(ctx, s.ordinary, forgetScript, repeatable, 1, keyspace.Tick(key), from.UnixMilli())
	s.failover.Remember(failover.Write{Kind: failover.ForgotTick, Key: key, Value: from.UnixMilli()}, s.failover.Changes())
	return err
}

// ListTicks implements [store.TickLister].
func (s *Store) ListTicks(ctx context.Context, prefix string) (keys []string, err error) {
	err = s.scan(ctx, keyspace.TickPattern(prefix), func(_ wire.Server, records []string) (bool, error) {
		for _, record := range records {
			keys = append(keys, keyspace.OfTick(record))
		}
		return true, nil
	})
	return keys, err
}
