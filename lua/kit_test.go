package lua_test

import (
	"context"
	"net"
	"testing"
	"time"

	"github.com/alicebob/miniredis/v2"
	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast/internal/leaktest"
	"github.com/holdfast-go/holdfast/lua"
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

func (s *server) put(key, value string, ttl time.Duration) {
	s.t.Helper()
	require.NoError(s.t, s.Set(key, value))
	if ttl > 0 {
		s.SetTTL(key, ttl)
	}
}

func (s *server) requireKey(key, value string, ttl time.Duration) {
	s.t.Helper()
	got, err := s.Get(key)
	require.NoError(s.t, err)
	require.Equal(s.t, value, got)
	require.Equal(s.t, ttl, s.TTL(key))
}

// The keys of a lock without a token, and with one.
var k, fenced = []string{"k"}, []string{"k", fence}

func (s *server) wait(owner string, n int) any {
	s.t.Helper()
	return s.eval(lua.Wait, queueKeys, place(owner, n, 0, "2000 0 PUBLISH chan-"+owner)...)
}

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

// load replaces these keys, and leaves the others.
func (s *client) load(keys state) {
	s.t.Helper()
	ctx, pipe := s.t.Context(), s.c.Pipeline()
	for key, value := range keys {
		pipe.Del(ctx, key)
		switch {
		case value.fields != nil:
			pipe.HSet(ctx, key, value.fields)
		case value.scores != nil:
			for member, score := range value.scores {
				pipe.ZAdd(ctx, key, redis.Z{Member: member, Score: score})
			}
		case value.list != nil:
			pipe.RPush(ctx, key, value.list)
		default:
			pipe.Set(ctx, key, value.text, 0)
		}
		if value.ttl > 0 {
			pipe.PExpire(ctx, key, value.ttl)
		}
	}
	_, err := pipe.Exec(ctx)
	require.NoError(s.t, err)
}

// state reads every key.
func (s *client) state() state {
	s.t.Helper()
	ctx, all := s.t.Context(), state{}
	keys, err := s.c.Keys(ctx, "*").Result()
	require.NoError(s.t, err)
	for _, key := range keys {
		value := stored{ttl: max(s.c.PTTL(ctx, key).Val(), 0)}
		switch s.c.Type(ctx, key).Val() {
		case "hash":
			value.fields = s.c.HGetAll(ctx, key).Val()
		case "zset":
			value.scores = scores{}
			for _, z := range s.c.ZRangeWithScores(ctx, key, 0, -1).Val() {
				value.scores[z.Member.(string)] = z.Score
			}
		case "list":
			value.list = s.c.LRange(ctx, key, 0, -1).Val()
		default:
			value.text = s.c.Get(ctx, key).Val()
		}
		all[key] = value
	}
	return all
}

// requireState checks every key with its expiry, and that there are no others.
func (s *client) requireState(want state) {
	s.t.Helper()
	require.Equal(s.t, want, s.state())
}
