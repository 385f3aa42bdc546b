package lua_test

import (
	"context"
	"maps"
	"net"
	"testing"
	"time"

	"github.com/alicebob/miniredis/v2"
	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast/internal/leaktest"
)

func TestMain(m *testing.M) { leaktest.Main(m) }

const (
	mine  = "me/1"
	other = "you/2"
	fence = "{k}:fence"
)

// client has the helpers that only send commands, and so serve miniredis and a real Redis alike.
type client struct {
	t *testing.T
	c *redis.Client
}

// server is a miniredis. Its keys age only by FastForward, and its clock stands still after SetTime.
type server struct {
	*miniredis.Miniredis
	client
}

func newServer(t *testing.T) *server {
	m := miniredis.NewMiniRedis()
	t.Cleanup(m.Close)
	c := redis.NewClient(&redis.Options{
		Dialer:          func(context.Context, string, string) (net.Conn, error) { return m.Dial() },
		DisableIdentity: true, MaxRetries: -1,
	})
	t.Cleanup(func() { _ = c.Close() })
	return &server{m, client{t, c}}
}

// eval returns the answer of a script, with its numbers as ints, or the text of its error.
func (s *client) eval(script string, keys []string, args ...any) any {
	s.t.Helper()
	reply, err := s.c.Eval(s.t.Context(), script, keys, args...).Result()
	if err != nil {
		return "error: " + err.Error()
	}
	return withInts(reply)
}

func withInts(reply any) any {
	switch reply := reply.(type) {
	case int64:
		return int(reply)
	case []any:
		for i := range reply {
			reply[i] = withInts(reply[i])
		}
	}
	return reply
}

// The keys of a lock without a token, and with one.
var k, fenced = []string{"k"}, []string{"k", fence}

// state is the whole content of a server, by key.
type state map[string]stored

// stored is a string, unless it has the fields of a hash, the scores of a sorted set or the elements of a list.
// Its ttl is 0 if it never expires.
type stored struct {
	text   string
	fields fields
	scores scores
	list   []string
	ttl    time.Duration
}

type (
	fields = map[string]string
	scores = map[string]float64
)

// load replaces all keys.
func (s *server) load(keys state) {
	s.FlushAll()
	for key, value := range keys {
		var err error
		switch {
		case value.fields != nil:
			for name, text := range value.fields {
				s.HSet(key, name, text)
			}
		case value.scores != nil:
			for member, score := range value.scores {
				_, err = s.ZAdd(key, score, member)
			}
		case value.list != nil:
			_, err = s.RPush(key, value.list...)
		default:
			err = s.Set(key, value.text)
		}
		require.NoError(s.t, err)
		if value.ttl > 0 {
			s.SetTTL(key, value.ttl)
		}
	}
}

// state reads every key.
func (s *server) state() state {
	all := state{}
	for _, key := range s.Keys() {
		var err error
		value := stored{ttl: s.TTL(key)}
		switch s.Type(key) {
		case "hash":
			var names []string
			names, err = s.HKeys(key)
			value.fields = fields{}
			for _, name := range names {
				value.fields[name] = s.HGet(key, name)
			}
		case "zset":
			value.scores, err = s.SortedSet(key)
			value.scores = maps.Clone(value.scores)
		case "list":
			value.list, err = s.List(key)
		default:
			value.text, err = s.Get(key)
		}
		require.NoError(s.t, err)
		all[key] = value
	}
	return all
}

// requireState checks every key with its expiry, and that there are no others.
func (s *server) requireState(want state) {
	s.t.Helper()
	require.Equal(s.t, want, s.state())
}
