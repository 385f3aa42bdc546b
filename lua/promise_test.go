package lua_test

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	miniserver "github.com/alicebob/miniredis/v2/server"
	"github.com/stretchr/testify/require"
)

// A promise says what one call of a script does in one state. Whatever it does not mention must not happen: all other
// keys keep their content and their expiry, and nothing else is published.
type promise struct {
	given     parts
	listening []string // channels with a subscriber; "*" subscribes to all by a pattern
	refused   refusal
	info      fields // a further line for some sections of INFO
	call      invocation
	reply     any   // as eval returns it, or a failsWith
	then      parts // the keys that change
	published []string
}

// promises are the cases of a test, by name.
type promises map[string]promise

// parts make up a state. A later part replaces the keys of an earlier one.
type parts []state

type invocation struct {
	script string
	keys   []string
	args   []any
}

// failsWith is a part of the error that a script replies.
type failsWith string

// A refusal makes the server reply an error to some commands.
type refusal struct {
	reply    failsWith
	commands []string
}

const (
	wrongTypeError  failsWith = "WRONGTYPE"
	permissionError failsWith = "NOPERM"
	replicaError    failsWith = "READONLY"
)

var (
	asReplica = refusal{replicaError, []string{"SET", "DEL", "PEXPIRE", "HSET", "HDEL", "ZADD", "ZREM", "ZPOPMIN"}}
	noReading = forbidding("GET", "GETRANGE")
)

func forbidding(commands ...string) refusal { return refusal{permissionError, commands} }

// The server of a promise has this time and this run_id. Durations are in ms, as in the scripts.
const (
	clockMs         = 1_000_000_123
	clockUs   int64 = clockMs*1000 + 456
	ownRunID        = "this-run"
	dayMs           = 24 * 3600 * 1000
	weekMs          = 7 * dayMs
	noExpiry        = 0
	absentTTL       = -2 // as PTTL replies
)

// These are the replies of the scripts that renew a lock or give it up.
const (
	replyOthers = -1
	replyAbsent = 0
	replyDone   = 1
	replyLonger = 2 // more than the TTL was left
)

// The replies of the scripts that take a lock begin with one of these.
const (
	replyHeld  = 0
	replyTaken = 1
	replyOwn   = 2 // the caller had the lock already
)

// A reply has at most 256 bytes of a value that is no lock.
var hugeValue, hugeValueCut = strings.Repeat("x", 300), strings.Repeat("x", 256)

func (all promises) check(t *testing.T) {
	for _, name := range slices.Sorted(maps.Keys(all)) {
		t.Run(name, all[name].check)
	}
}

func (p promise) check(t *testing.T) {
	s := serverWith(t, p.given...)
	for _, channel := range p.listening {
		s.addSubscriber(channel)
	}

	var published []string
	s.Server().SetPreHook(func(peer *miniserver.Peer, command string, args ...string) (replied bool) {
		switch {
		case slices.Contains(p.refused.commands, command):
			peer.WriteError(string(p.refused.reply) + " refused by the test")
			return true
		case command == "INFO": // miniredis has no run_id
			peer.WriteBulk("run_id:" + ownRunID + "\r\n" + p.info[args[0]])
			return true
		case command == "PUBLISH" && args[1] != "": // an empty message only counts the subscribers
			published = append(published, args[0]+": "+args[1])
		}
		return false
	})
	reply := s.invoke(p.call)
	s.Server().SetPreHook(nil)

	if text, fails := p.reply.(failsWith); fails {
		require.Regexp(t, "^error: .*"+string(text), reply)
	} else {
		require.Equal(t, p.reply, reply)
	}
	s.requireState(slices.Concat(p.given, p.then).merged())
	require.Equal(t, p.published, published)
}

func serverWith(t *testing.T, given ...state) *server {
	s := newServer(t)
	require.NoError(t, s.c.Ping(t.Context()).Err()) // The first connection starts the server.
	s.SetTime(time.UnixMicro(clockUs))
	s.load(parts(given).merged())
	return s
}

func (s *server) invoke(call invocation) any { return s.eval(call.script, call.keys, call.args...) }

func (s *server) addSubscriber(channel string) {
	sub := s.NewSubscriber()
	s.t.Cleanup(sub.Close)
	if channel == "*" {
		sub.Psubscribe(channel)
	} else {
		sub.Subscribe(channel)
	}
	go func() { // ended by sub.Close; a publisher waits for its readers
		for open := true; open; {
			select {
			case _, open = <-sub.Messages():
			case _, open = <-sub.Pmessages():
			}
		}
	}()
}

// withKeys returns the call with only its first n keys.
func (call invocation) withKeys(n int) invocation {
	call.keys = call.keys[:n]
	return call
}

func (p parts) merged() state {
	all := state{}
	for _, part := range p {
		maps.Copy(all, part)
	}
	maps.DeleteFunc(all, func(_ string, value stored) bool { return value.ttl == absentTTL })
	return all
}

// lacking is a part that removes keys.
func lacking(keys ...string) state {
	part := state{}
	for _, key := range keys {
		part[key] = stored{ttl: absentTTL}
	}
	return part
}

// lasting returns a copy in which all keys expire after ttl ms.
func (part state) lasting(ttl int) state {
	changed := state{}
	for key, value := range part {
		value.ttl = time.Duration(ttl) * time.Millisecond
		changed[key] = value
	}
	return changed
}

func textAt(key, value string, ttl int) state { return state{key: {text: value}}.lasting(ttl) }

func hashAt(key string, content fields, ttl int) state {
	return state{key: {fields: content}}.lasting(ttl)
}

// listAt is a user's own value, of a type that no script uses.
func listAt(key string) state { return state{key: {list: []string{"element"}}} }

func lockedBy(value string, ttl int) state { return textAt("k", value, ttl) }

func counterAt(token int64, ttl int) state { return textAt(fence, fmt.Sprint(token), ttl) }

var (
	noLock        = lacking("k")
	heldByOther   = lockedBy(other, 9000)
	heldByMe      = lockedBy(mine, 9000)
	brokenCounter = textAt(fence, "no number", noExpiry)

	// clockToken is the token that one Redis draws if its counter is behind the clock.
	clockToken = fmt.Sprint(clockUs)
)
