package redisstore

import (
	"context"
	"slices"
	"strconv"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/holdfast-go/holdfast/fencing"
	"github.com/holdfast-go/holdfast/internal/identity"
	"github.com/holdfast-go/holdfast/internal/redis/clients"
	"github.com/holdfast-go/holdfast/internal/redis/keyspace"
	"github.com/holdfast-go/holdfast/internal/redis/script"
	"github.com/holdfast-go/holdfast/internal/refusal"
	"github.com/holdfast-go/holdfast/store"
	"github.com/holdfast-go/holdfast/store/clock"
)

// probeKeys is how many keys must all be found on one server before an address counts as one.
const probeKeys = 24

// AcquireAll takes the exclusive locks of leases in one command, with the settings of r, and returns
// their tokens. It returns none, and has taken nothing, if one is held or they cannot share a script.
// prefix is where it may write keys of its own for a moment. repeated says that a copy of the command may yet run.
func (s *Store) AcquireAll(ctx context.Context, r store.Request, leases []store.Lease, prefix string) (tokens []fencing.Token, repeated bool, err error) {
	if slices.ContainsFunc(leases, func(l store.Lease) bool { return s.Client.Slot(l.Key) != s.Client.Slot(leases[0].Key) }) {
		return nil, false, nil
	}
	if err := s.prepare(ctx, leases[0]); err != nil {
		return nil, false, err
	}
	if s.Client.Kind == clients.Single && !s.isOneServer(ctx, prefix) {
		return nil, false, nil
	}
	tokens, repeated, err = s.takeAll(ctx, r, leases)
	if isSplit(err) {
		err = nil
	}
	return tokens, repeated, err
}

func (s *Store) takeAll(ctx context.Context, r store.Request, leases []store.Lease) (tokens []fencing.Token, repeated bool, err error) {
	var keys, counters, owners []any
	for _, l := range leases {
		if keys, owners = append(keys, l.Key), append(owners, l.Owner); r.Fencing {
			fence, _ := keyspace.Companion(l.Key, "fence") // checked before the call was made
			counters = append(counters, fence)
		}
	}
	first := &ownerArg{owner: leases[0].Owner}
	owners[0] = first
	args := slices.Concat(keys, counters, []any{clock.Millis(r.TTL), r.ClockFloor}, owners)
	reply, err := s.run(ctx, s.ordinary, allScript, repeatable, len(keys)+len(counters), args...)
	if all, ok := reply.([]any); err != nil || ok && len(all) == 0 {
		return nil, first.repeated(), err
	}
	for i := range leases {
		token, err := strconv.ParseInt(script.Field[string](reply, i), 10, 64)
		if err != nil {
			return nil, first.repeated(), unexpected(reply)
		}
		tokens = append(tokens, fencing.Token(token))
	}
	return tokens, first.repeated(), nil
}

// isOneServer finds out, once, whether what a script writes to many keys is found at each of them. A
// proxy that spreads keys runs it on the server of the first, where the other locks would look free.
func (s *Store) isOneServer(ctx context.Context, prefix string) bool {
	if known := s.oneServer.Load(); known != nil {
		return *known
	}
	leases, deletes := make([]store.Lease, probeKeys), make([]redis.Cmder, probeKeys)
	for i := range leases {
		leases[i] = store.Lease{Key: prefix + "holdfast:probe:" + identity.Random(8), Owner: "probe"}
		deletes[i] = redis.NewCmd(ctx, "del", leases[i].Key)
	}
	_, _, err := s.takeAll(ctx, store.Request{Lease: store.Lease{TTL: 5 * time.Second}}, leases)
	if err == nil {
		err = s.ordinary.ProcessAll(ctx, deletes)
	}
	if _, refused := refusal.Text(err); err != nil && (!refused || refusal.Passing(err)) {
		return false // for this time
	}
	one := !slices.ContainsFunc(deletes, func(cmd redis.Cmder) bool { return cmd.(*redis.Cmd).Val() != int64(1) })
	s.oneServer.Store(&one)
	return one
}
