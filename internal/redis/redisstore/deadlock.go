package redisstore

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/holdfast-go/holdfast/internal/deadlock"
	"github.com/holdfast-go/holdfast/internal/identity"
	"github.com/holdfast-go/holdfast/internal/redis/clients"
	"github.com/holdfast-go/holdfast/internal/redis/keyspace"
	"github.com/holdfast-go/holdfast/store/clock"
)

// recordsPerTrip is how many records are written or deleted in one round trip.
const recordsPerTrip = 500

// waitsKey is the key of a lock's waits: a hash of waits by id and holder. Each is in the slot of
// its lock, and is read and written by itself, so any cluster will do.
func waitsKey(key string) (string, bool) { return keyspace.Companion(key, "waits") }

// Now implements [deadlock.Graph].
func (s *Store) Now(ctx context.Context, key string) (time.Time, error) {
	reply, err := s.run(ctx, s.ordinary, timeScript, repeatable, 1, key)
	us, _ := reply.(int64)
	return time.UnixMicro(us), err
}

// Note implements [deadlock.Graph].
func (s *Store) Note(ctx context.Context, id string, records []deadlock.Record, ttl time.Duration) error {
	var runs []*invocation
	for _, r := range records {
		waits, ok := waitsKey(r.Key)
		if !ok {
			continue // a key without room for companions: nobody sees this wait there
		}
		r.Verb, r.Channel = s.address(r.For)
		text, err := json.Marshal(r)
		if err != nil {
			return err
		}
		runs = append(runs, &invocation{keys: 1, args: []any{waits, id + r.Owner, text, clock.Millis(ttl)}})
	}
	for some := range slices.Chunk(runs, recordsPerTrip) {
		s.runEach(ctx, s.ordinary, noteScript, repeatable, some)
		for _, run := range some {
			if run.err != nil {
				return run.err
			}
		}
	}
	return nil
}

// Unnote implements [deadlock.Graph].
func (s *Store) Unnote(ctx context.Context, id string, records []deadlock.Record) error {
	var deletes []redis.Cmder
	for _, r := range records {
		if waits, ok := waitsKey(r.Key); ok {
			deletes = append(deletes, redis.NewIntCmd(ctx, "hdel", waits, id+r.Owner))
		}
	}
	var errs []error
	for some := range slices.Chunk(deletes, recordsPerTrip) {
		errs = append(errs, s.grade(clients.Send(ctx, s.Client, true, some...)))
	}
	return errors.Join(errs...)
}

// Look implements [deadlock.Graph].
func (s *Store) Look(ctx context.Context, key string, own []string) (deadlock.State, []deadlock.Record, error) {
	value, err := s.value(ctx, fromPrimary(ctx, s, key, s.Client.Pipeline().GetRange(ctx, key, 0, identity.MaxOwner)), key)
	if errors.Is(err, redis.Nil) {
		return deadlock.State{}, nil, nil
	}
	state := deadlock.State{Owners: []string{value}}
	waits, ok := waitsKey(key)
	if err != nil || !ok {
		return state, nil, s.grade(err)
	}
	all, err := fromPrimary(ctx, s, key, s.Client.Pipeline().HGetAll(ctx, waits)).Result()
	if err != nil {
		return state, nil, s.grade(err)
	}
	var records []deadlock.Record
	waiting := slices.Clone(own)
	for _, text := range all {
		var r deadlock.Record
		if json.Unmarshal([]byte(text), &r) == nil { // else it is of another version
			records, waiting = append(records, r), append(waiting, r.Owner)
		}
	}
	if identity.IsGroup(value) && len(waiting) > 0 {
		state, err = s.membersAmong(ctx, key, waiting)
	}
	return state, records, err
}

// membersAmong returns those of owners that are holders in the group of key, and at least one other holder if there is any.
func (s *Store) membersAmong(ctx context.Context, key string, owners []string) (state deadlock.State, err error) {
	c, _ := s.companions(key)
	pipe := s.Client.Pipeline()
	latest := pipe.ZRangeWithScores(ctx, c.Named("holders"), -int64(len(owners))-1, -1) // one more than owners can fill
	now := timeScript.ByText(ctx, pipe, []string{key})                                  // see fromPrimary
	if _, err := pipe.Exec(ctx); err != nil || len(latest.Val()) == 0 {
		return state, s.grade(err)
	}
	deadlines := make(map[string]float64)
	for _, z := range latest.Val() {
		deadlines[fmt.Sprint(z.Member)] = z.Score
	}
	scores := make(map[string]*redis.FloatCmd)
	for _, owner := range owners {
		if _, known := deadlines[owner]; !known && len(latest.Val()) > len(owners) {
			scores[owner] = pipe.ZScore(ctx, c.Named("holders"), owner)
		}
	}
	summary := pipe.HGet(ctx, c.Named("places"), "")
	timeScript.ByText(ctx, pipe, []string{key})
	cmds, err := pipe.Exec(ctx)
	for _, cmd := range cmds {
		if err == nil || errors.Is(err, redis.Nil) {
			err = cmd.Err()
		}
	}
	if err != nil || summary.Val() == "" { // the group has ended, or a part of it was evicted
		return state, s.grade(err)
	}
	for owner, score := range scores {
		deadlines[owner] = score.Val()
	}
	us, _ := now.Int64()
	for owner, deadline := range deadlines {
		if int64(deadline) > us/1000 {
			state.Owners = append(state.Owners, owner)
		}
	}
	state.Limited = !strings.Contains(summary.Val(), " 0:") // readers count under the limit 0, see group.lua
	return state, nil
}

// Queued implements [deadlock.Graph].
func (s *Store) Queued(ctx context.Context, r deadlock.Record) (bool, error) {
	c, ok := s.companions(r.For)
	if !ok || r.Place == "" {
		return true, nil // it polls, or is of another version: nobody knows better
	}
	err := fromPrimary(ctx, s, r.For, s.Client.Pipeline().ZScore(ctx, c.Queue, r.Place)).Err()
	if errors.Is(err, redis.Nil) {
		return false, nil
	}
	return err == nil, s.grade(err)
}

// Deadlocks returns the cycles of waits among the locks with a prefix.
func (s *Store) Deadlocks(ctx context.Context, prefix string) ([][]deadlock.Edge, error) {
	keys, err := s.contended(ctx, prefix)
	if err != nil {
		return nil, err
	}
	return s.cyclesAmong(ctx, keys, prefix)
}

func (s *Store) cyclesAmong(ctx context.Context, keys []string, prefix string) ([][]deadlock.Edge, error) {
	return deadlock.Cycles(keys, prefix, func(key string) (deadlock.State, error) {
		info, err := s.Inspect(ctx, key)
		if isData(err) { // it only looked as if somebody waited for it
			err = nil
		}
		return deadlock.StateOf(info), err
	})
}

// viaPipelinePool sends a command, which a pipeline has only made, also while the client's pool is used up.
func viaPipelinePool[C redis.Cmder](ctx context.Context, s *Store, cmd C) C {
	_ = clients.Send(ctx, s.Client, true, cmd) // it has its error
	return cmd
}

// fromPrimary is [viaPipelinePool] for a read in the slot of key, which a lagging replica must not answer.
// A Cluster client with ReadOnly sends a pipeline to a replica unless it contains a write or a script.
func fromPrimary[C redis.Cmder](ctx context.Context, s *Store, key string, read C) C {
	if !s.Client.Sharded() {
		return viaPipelinePool(ctx, s, read)
	}
	_ = clients.Send(ctx, s.Client, true, read, timeScript.Command(ctx, true, 1, key)) // read has its error
	return read
}
