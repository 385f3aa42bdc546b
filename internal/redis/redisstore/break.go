package redisstore

import (
	"context"
	"errors"
	"fmt"
	"sync"

	"github.com/holdfast-go/holdfast/internal/bound"
	"github.com/holdfast-go/holdfast/internal/deadlock"
	"github.com/holdfast-go/holdfast/internal/redis/keyspace"
	"github.com/holdfast-go/holdfast/internal/redis/wire"
	"github.com/holdfast-go/holdfast/internal/refusal"
	"github.com/holdfast-go/holdfast/store"
)

// Break implements [store.Breaker].
func (s *Store) Break(ctx context.Context, l store.Lease) error {
	err := s.Release(ctx, l)
	lost, _ := errors.AsType[*store.LostError](err)
	if lost != nil && lost.Reason == store.LostTaken && l.Exclusive() && keyspace.HasCompanions(l.Key) {
		l.Shared = true // the kind may have been read from an old primary, or before a Share
		err = s.Release(ctx, l)
	}
	if mayBeBroken(err) {
		s.events.Broken(l.Owner)
		_, _ = bound.Run(ctx, func(ctx context.Context) (struct{}, error) { // else it finds out at its next renewal
			s.tellAll(ctx, l.Key, l.Owner)
			return struct{}{}, nil
		})
	}
	return err
}

// BreakRecorded implements [deadlock.Store].
func (s *Store) BreakRecorded(ctx context.Context, r deadlock.Record) error {
	// Readers and places are released by the same script.
	err := s.Release(ctx, store.Lease{Key: r.Key, Owner: r.Owner, Kind: store.Kind{Shared: r.Member}})
	if mayBeBroken(err) {
		s.events.Broken(r.Owner)
		_ = refusal.Contain(func() error { return s.tellBroken(ctx, r) }) // else it finds out at its next renewal
	}
	return err
}

// mayBeBroken reports whether the holder should be notified after a release for it. That includes a
// [*store.LostError]: an earlier call, whose reply was lost, may have broken the lock.
func mayBeBroken(err error) bool { return err == nil || refusal.MayHaveRun(err) }

// brokenText is the message to the Locker of a lock that was broken. It does not believe it, but asks.
func brokenText(owner string) string { return fmt.Sprintf("%d 0 %s", brokenCall, owner) }

// tellAll tells all Lockers that listen anywhere that owner's lock was broken, which is nobody's daily
// work. The holder mostly listens at the primary of key, which is told first: to find the others a
// Cluster client asks any server, also one that hangs.
func (s *Store) tellAll(ctx context.Context, key, owner string) {
	tell := func(c wire.Server) { // who is not told hears with the next renewal
		for _, channel := range c.Send(ctx, wire.New("pubsub", "channels", channelPrefix+"*")).Strings() {
			c.Send(ctx, wire.New("publish", channel, brokenText(owner)))
		}
		if s.traits.Kind != wire.Cluster {
			return
		}
		for _, channel := range c.Send(ctx, wire.New("pubsub", "shardchannels", channelPrefix+"*")).Strings() {
			c.Send(ctx, wire.New("spublish", channel, brokenText(owner)))
		}
	}
	if s.traits.Kind == wire.Cluster {
		if node, err := s.client.ServerOf(ctx, key); err == nil {
			tell(node)
		}
	}
	primaries, _ := s.client.Primaries(ctx)
	var wg sync.WaitGroup
	for _, server := range primaries {
		wg.Go(func() { tell(server) }) // ends with ctx
	}
	wg.Wait()
}

// tellBroken tells the holder of a lock, by the channel of its record, that it was broken.
func (s *Store) tellBroken(ctx context.Context, r deadlock.Record) error {
	switch {
	case r.Channel == "":
		return nil // it hears of it with its next renewal
	case r.Verb == "SPUBLISH":
		return s.grade(s.reading.Send(ctx, wire.New("spublish", r.Channel, brokenText(r.Owner))).Err)
	}
	return s.grade(s.reading.Send(ctx, wire.New("publish", r.Channel, brokenText(r.Owner))).Err)
}
