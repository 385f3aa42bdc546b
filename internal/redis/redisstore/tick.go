package redisstore

import (
	"context"
	"strconv"
	"time"

	"github.com/holdfast-go/holdfast/internal/redis/keyspace"
	"github.com/holdfast-go/holdfast/internal/redis/script"
	"github.com/holdfast-go/holdfast/store/clock"
)

// LastTick returns the latest tick of a job that has succeeded, or the zero time, and the server's time.
func (s *Store) LastTick(ctx context.Context, key string) (last, now time.Time, err error) {
	reply, err := s.run(ctx, s.ordinary, tickScript, repeatable, 1, keyspace.Tick(key))
	if ms, bad := strconv.ParseInt(script.Field[string](reply, 0), 10, 64); bad == nil {
		last = time.UnixMilli(ms)
	}
	return last, time.UnixMilli(script.Field[int64](reply, 1)), err
}

// RecordTick remembers for keep that a tick has succeeded, unless a later one has.
func (s *Store) RecordTick(ctx context.Context, key string, tick time.Time, keep time.Duration) error {
	_, err := s.run(ctx, s.urgent, tickScript, repeatable, 1, keyspace.Tick(key), tick.UnixMilli(), clock.Millis(keep))
	return err
}
