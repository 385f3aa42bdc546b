package redisstore

import (
	"context"
	"encoding/json"
	"errors"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/holdfast-go/holdfast/internal/deadlock"
	"github.com/holdfast-go/holdfast/internal/identity"
	"github.com/holdfast-go/holdfast/internal/redis/clients"
	"github.com/holdfast-go/holdfast/internal/redis/keyspace"
	"github.com/holdfast-go/holdfast/store"
	"github.com/holdfast-go/holdfast/store/clock"
)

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
		if _, err := s.run(ctx, s.ordinary, noteScript, repeatable, 1, waits, id+r.Owner, text, clock.Millis(ttl)); err != nil {
			return err
		}
	}
	return nil
}

// Unnote implements [deadlock.Graph].
func (s *Store) Unnote(ctx context.Context, id string, records []deadlock.Record) error {
	var errs []error
	for _, r := range records {
		if waits, ok := waitsKey(r.Key); ok {
			errs = append(errs, s.grade(viaPipelinePool(ctx, s, s.Client.Pipeline().HDel(ctx, waits, id+r.Owner)).Err()))
		}
	}
	return errors.Join(errs...)
}

// Look implements [deadlock.Graph].
func (s *Store) Look(ctx context.Context, key string) (deadlock.State, []deadlock.Record, error) {
	value, err := s.value(ctx, fromPrimary(ctx, s, key, s.Client.Pipeline().GetRange(ctx, key, 0, identity.MaxOwner)), key)
	if err != nil && !errors.Is(err, redis.Nil) {
		return deadlock.State{}, nil, s.grade(err)
	}
	holders, err := s.holdersOf(ctx, key, store.Holder{Owner: value})
	state := deadlock.StateOf(store.LockState{Holders: holders})
	waits, ok := waitsKey(key)
	if len(holders) == 0 || !ok {
		return state, nil, err
	}
	all, err := fromPrimary(ctx, s, key, s.Client.Pipeline().HGetAll(ctx, waits)).Result()
	if err != nil {
		return state, nil, s.grade(err)
	}
	var records []deadlock.Record
	for _, text := range all {
		var r deadlock.Record
		if json.Unmarshal([]byte(text), &r) == nil { // else it is of another version
			records = append(records, r)
		}
	}
	return state, records, nil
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
