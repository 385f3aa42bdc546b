package redisstore

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/holdfast-go/holdfast/internal/bound"
	"github.com/holdfast-go/holdfast/internal/redis/wire"
)

const (
	// rollTimeout is how long a roll call waits for its subscription, and then for the answers.
	rollTimeout = time.Second

	// askerLinger is how long the channel of the answers stays subscribed, so that the next roll call need not dial.
	askerLinger = 5 * time.Second

	// maxRollKeys bounds the keys of all answers, and those that a survey remembers.
	maxRollKeys = 50_000
)

// role is what a Locker says of a key. A greater one replaces a smaller.
type role uint8

const (
	roleHeld role = iota
	roleAwaited
	roleLed
)

// roll is the result of one roll call.
type roll struct {
	prefix  string
	arrived chan struct{} // one element: there is a new answer

	// Guarded by rolls.mu until the call has ended.
	keys    map[string]role
	answers int
	omitted int
}

// rolls are the roll calls of a Store that are in flight.
type rolls struct {
	mu       sync.Mutex
	latest   uint64
	inFlight map[uint64]*roll
}

// callRoll returns the keys with a prefix that Lockers have held or awaited for a while. With an error, some may be missing.
func (s *Store) callRoll(ctx context.Context, prefix string) (map[string]role, error) {
	channel := rollChannel + ":" + s.id()
	s.listener.Use(channel)
	defer time.AfterFunc(askerLinger, func() { s.listener.Leave(channel) })
	if err := s.awaitSubscription(ctx, channel); err != nil {
		return nil, err
	}
	call, r := s.rolls.begin(prefix)
	text, _ := json.Marshal(question{Asker: s.id(), Call: call, Prefix: []byte(prefix)}) // text and numbers
	receivers, err := bound.Run(ctx, func(ctx context.Context) (int64, error) {
		reply := s.reading.Send(ctx, wire.New(s.publishCommand(), rollChannel, text))
		return reply.Int(), reply.Err
	})
	if err == nil {
		s.awaitAnswers(ctx, r, int(receivers))
	}
	s.rolls.end(call)
	switch missing := int(receivers) - r.answers; {
	case err != nil:
		return nil, s.grade(err)
	case missing > 0:
		if r.answers == 0 {
			s.listener.ResubscribeIfSilent(channel)
		}
		return r.keys, fmt.Errorf("%d of %d processes have not answered the roll call", missing, receivers)
	case r.omitted > 0:
		return r.keys, fmt.Errorf("the roll call has no room for %d locks", r.omitted)
	}
	return r.keys, nil
}

func (s *Store) awaitSubscription(ctx context.Context, channel string) error {
	const pollEvery = 2 * time.Millisecond
	ctx, cancel := context.WithTimeout(ctx, rollTimeout)
	defer cancel()
	for !s.listener.Subscribed(channel) {
		if s.traits.NoPubSub {
			return errors.New("the roll call needs a client that can subscribe, see redisconn.Subscriber")
		}
		if s.listener.Refused() {
			return errors.New("the roll call needs permission to subscribe to the channels holdfast:*")
		}
		if !bound.Sleep(ctx, pollEvery) {
			return fmt.Errorf("no subscription for the roll call: %w", bound.Err(ctx))
		}
	}
	return nil
}

// awaitAnswers returns when each receiver has answered, or after rollTimeout.
func (s *Store) awaitAnswers(ctx context.Context, r *roll, receivers int) {
	ctx, cancel := context.WithTimeout(ctx, rollTimeout)
	defer cancel()
	// Through a wrapper the subscribers may be on any member of a Cluster, and PUBLISH counts those of one.
	counted := s.traits.Kind != wire.Wrapper || s.traits.Inner != wire.Cluster
	for !counted || s.rolls.answersOf(r) < receivers {
		select {
		case <-r.arrived:
		case <-ctx.Done():
			return
		}
	}
}

func (all *rolls) begin(prefix string) (uint64, *roll) {
	all.mu.Lock()
	defer all.mu.Unlock()
	if all.inFlight == nil {
		all.inFlight = make(map[uint64]*roll)
	}
	all.latest++
	r := &roll{prefix: prefix, arrived: make(chan struct{}, 1), keys: make(map[string]role)}
	all.inFlight[all.latest] = r
	return all.latest, r
}

func (all *rolls) end(call uint64) {
	all.mu.Lock()
	defer all.mu.Unlock()
	delete(all.inFlight, call)
}

func (all *rolls) answersOf(r *roll) int {
	all.mu.Lock()
	defer all.mu.Unlock()
	return r.answers
}

// receive adds an answer to its roll call. It ignores other messages, and late answers.
func (all *rolls) receive(text string) {
	var a answer
	if json.Unmarshal([]byte(text), &a) != nil {
		return
	}
	all.mu.Lock()
	defer all.mu.Unlock()
	r := all.inFlight[a.Call]
	if r == nil {
		return
	}
	r.add(a.Leads, roleLed)
	r.add(a.Awaits, roleAwaited)
	r.add(a.Holds, roleHeld)
	r.answers++
	r.omitted += a.Omitted
	select {
	case r.arrived <- struct{}{}:
	default:
	}
}

func (r *roll) add(keys [][]byte, as role) {
	for _, key := range keys {
		full := r.prefix + string(key)
		known, ok := r.keys[full]
		if !ok && len(r.keys) >= roomFor(as) {
			r.omitted++
			continue
		}
		r.keys[full] = max(known, as)
	}
}

// roomFor returns from how many keys on no more are accepted in a role. Plain holds leave room for the others.
func roomFor(as role) int {
	if as == roleHeld {
		return maxRollKeys * 4 / 5
	}
	return maxRollKeys
}

// earlierChannel matches the channel of a Locker whose release ignores roll calls; see newID.
var earlierChannel = regexp.MustCompile(`:[0-9a-f]{16}$`)

// allAttend reports whether the servers are known to have no subscriber that ignores roll calls.
func (s *Store) allAttend(ctx context.Context) bool {
	isEarlier := func(channel string) bool {
		return earlierChannel.MatchString(channel) && !strings.Contains(channel, "}:lead:")
	}
	all, err := bound.Run(ctx, func(ctx context.Context) (bool, error) {
		primaries, err := s.client.Primaries(ctx)
		for _, c := range primaries {
			reply := c.Send(ctx, wire.New("pubsub", "channels", channelPrefix+"*"))
			if reply.Err != nil {
				return false, reply.Err
			}
			channels := reply.Strings()
			if s.traits.Inner == wire.Cluster { // before Redis 7 there are none
				channels = append(channels, c.Send(ctx, wire.New("pubsub", "shardchannels", channelPrefix+"*")).Strings()...)
			}
			if slices.ContainsFunc(channels, isEarlier) {
				return false, nil
			}
		}
		return true, err
	})
	return all && err == nil
}
