package redisstore

import (
	"context"
	"fmt"
	"strconv"
	"strings"

	"github.com/redis/go-redis/v9"

	"github.com/holdfast-go/holdfast/fencing"
	"github.com/holdfast-go/holdfast/internal/contract"
	"github.com/holdfast-go/holdfast/internal/redis/clients"
	"github.com/holdfast-go/holdfast/internal/redis/keyspace"
	"github.com/holdfast-go/holdfast/internal/redis/listen"
	"github.com/holdfast-go/holdfast/internal/refusal"
)

// A message is "call token owner": the lock was handed to owner, or, with brokenCall, taken from it. For a
// holder in a group ":slots" follows the token. "=ttl" follows the call if the lease is not the short one.
// An empty message only counts the receivers, see presence.lua.
//
// Where keys live on several servers that are known (Cluster, Ring) a Locker has a channel for each
// slot tag, on the server of that tag; on a Cluster these are sharded channels if its servers know them
// (Redis 7). Otherwise one channel serves all keys.
const (
	channelPrefix = "holdfast:"
	brokenCall    = -1
)

func (s *Store) manyChannels() bool {
	return s.Client.Kind == clients.Cluster || s.Client.Kind == clients.Ring
}

func (s *Store) channelOf(key string) string {
	if !s.manyChannels() {
		return s.channel
	}
	return channelPrefix + "{" + keyspace.Tag(key) + "}:" + s.channel[len(channelPrefix):]
}

func (s *Store) shardedChannels() bool {
	return s.Client.Kind == clients.Cluster && !s.plainChannels.Load()
}

// address returns the command and the channel that reach a waiter for key, or "" if it would not hear.
func (s *Store) address(key string) (verb, channel string) {
	switch {
	case s.listener.Refused():
		return "", ""
	case s.shardedChannels():
		return "SPUBLISH", s.channelOf(key)
	}
	return "PUBLISH", s.channelOf(key)
}

// Subscribe listens for messages about key, until Unsubscribe is called with the channel that it returns.
func (s *Store) Subscribe(key string) (channel string) {
	channel = s.channelOf(key)
	s.listener.Use(channel)
	return channel
}

// Unsubscribe ends one Subscribe.
func (s *Store) Unsubscribe(channel string) { s.listener.Leave(channel) }

// Missed implements [queue.Server].
func (s *Store) Missed(channel string) { s.listener.Missed(channel) }

func (s *Store) locate(ctx context.Context, channel string) (listen.Server, bool, error) {
	if !s.manyChannels() {
		return &s.Client, false, nil
	}
	server, err := s.Client.Server(ctx, channel) // it has the tag of its keys
	return server, s.shardedChannels(), err
}

func (s *Store) subscribed(channel string) {
	s.Queue.Subscribed(channel)
	s.followers.tell(channel, "")
	s.events.Subscribed(channel)
}

func (s *Store) subscriptionFailed(err error, sharded bool) (final bool) {
	s.Client.Reload()
	text, fromServer := refusal.Text(err)
	if sharded && strings.Contains(text, "unknown command") {
		s.plainChannels.Store(true)
		return false
	}
	return fromServer && !isSplit(err) && refusal.IsFinal(s.grade(err))
}

// message takes in a message, which may come from anybody.
func (s *Store) message(channel, text string) {
	if text == "" {
		return
	}
	s.handOverMessage(text)
	s.followers.tell(channel, text)
}

func (s *Store) handOverMessage(text string) {
	call, rest, _ := strings.Cut(text, " ")
	number, owner, _ := strings.Cut(rest, " ")
	call, ttl, _ := strings.Cut(call, "=")
	number, slots, _ := strings.Cut(number, ":")
	n, badCall := strconv.Atoi(call)
	token, badToken := strconv.ParseInt(number, 10, 64)
	switch {
	case badCall != nil || badToken != nil:
	case n == brokenCall:
		s.events.Broken(owner)
	default:
		s.Queue.Handed(owner, n, contract.Grant{Token: fencing.Token(token), Slots: parseSlots(slots), Left: parseMillis(ttl)})
	}
}

// brokenText is the message to the Locker of a lock that was broken. It does not believe it, but asks.
func brokenText(owner string) string { return fmt.Sprintf("%d 0 %s", brokenCall, owner) }

// TellAll tells all Lockers that listen anywhere that owner's lock was broken, which is nobody's daily
// work. The holder mostly listens at the primary of key, which is told first: to find the others a
// Cluster client asks any server, also one that hangs.
func (s *Store) TellAll(ctx context.Context, key, owner string) {
	tell := func(c redis.UniversalClient) { // who is not told hears with the next renewal
		for _, channel := range c.PubSubChannels(ctx, channelPrefix+"*").Val() {
			_ = c.Publish(ctx, channel, brokenText(owner)).Err()
		}
		if s.Client.Kind != clients.Cluster {
			return
		}
		for _, channel := range c.PubSubShardChannels(ctx, channelPrefix+"*").Val() {
			_ = c.SPublish(ctx, channel, brokenText(owner)).Err()
		}
	}
	if s.Client.Kind == clients.Cluster {
		if node, err := s.Client.Server(ctx, key); err == nil {
			tell(node)
		}
	}
	_ = s.Client.EachPrimary(ctx, tell)
}
