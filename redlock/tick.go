package redlock

import (
	"context"
	"slices"
	"strconv"
	"time"

	"github.com/holdfast-go/holdfast/internal/quorum"
	"github.com/holdfast-go/holdfast/internal/redis/keyspace"
	"github.com/holdfast-go/holdfast/internal/redis/script"
	"github.com/holdfast-go/holdfast/lua"
	"github.com/holdfast-go/holdfast/store/clock"
)

var tickScript = script.New(lua.Tick)

func tickQuery(key string, args ...any) query {
	return query{script: tickScript, keys: []any{keyspace.Tick(key)}, args: args}
}

// LastTick returns the latest tick that any instance knows, and the median of their clocks.
//
// A quorum must answer, but the first one is not enough: the instance that it shares with the quorum of the
// record may have come back without its data, and a record outlasts the time in which that has no vote. So all
// are waited for, and those that lack the record get it again.
func (s *quorumStore) LastTick(ctx context.Context, key string) (last, now time.Time, err error) {
	b, err := s.poll(ctx, "read tick", tickQuery(key), func(b *ballot) bool { return b.count.Complete() })
	if err != nil {
		return last, now, err
	}
	var clocks []int64
	var latest answer
	for _, a := range b.answers {
		if a.vote == quorum.Yes {
			clocks = append(clocks, script.Field[int64](a.from.list, 1))
		}
		if ms, err := strconv.ParseInt(a.value, 10, 64); err == nil && time.UnixMilli(ms).After(last) {
			last, latest = time.UnixMilli(ms), a
		}
	}
	lacks := func(a answer) bool { return a.vote == quorum.Yes && a.value != latest.value }
	if !last.IsZero() && slices.ContainsFunc(b.answers, lacks) {
		if left := script.Field[int64](latest.from.list, 2); left > 0 {
			s.ask(tickQuery(key, latest.value, left), byQuorum)
		}
	}
	slices.Sort(clocks)
	return last, time.UnixMilli(clocks[len(clocks)/2]), nil
}

// RecordTick records a tick on all instances, and returns when a quorum has it or a later one.
func (s *quorumStore) RecordTick(ctx context.Context, key string, tick time.Time, keep time.Duration) error {
	_, err := s.poll(ctx, "record tick", tickQuery(key, tick.UnixMilli(), clock.Millis(keep)), byQuorum)
	return err
}
