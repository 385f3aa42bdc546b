package lua_test

import (
	"errors"
	"slices"
	"testing"
	"time"

	miniserver "github.com/alicebob/miniredis/v2/server"
	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast/internal/redistest"
)

// A runner is a server for the rules. Its clock stands still at clockUs, and ownRunID names it.
type runner interface {
	run(given state, call invocation, m memory) (reply any, after state)
}

type memory bool

const roomy, full memory = false, true

// run imitates a full Redis, which refuses the commands that need memory until a script has tried another write.
func (s *server) run(given state, call invocation, m memory) (any, state) {
	s.load(given)
	refuses := m == full
	s.Server().SetPreHook(func(peer *miniserver.Peer, command string, _ ...string) (replied bool) {
		switch command {
		case "INFO":
			peer.WriteBulk("run_id:" + ownRunID)
			return true
		case "DEL", "PEXPIRE", "HDEL", "ZREM", "ZPOPMIN":
			refuses = false
		case "SET", "INCR", "HSET", "ZADD":
			if refuses {
				peer.WriteError("OOM command not allowed")
				return true
			}
		}
		return false
	})
	return s.invoke(call), s.state()
}

type realServer struct {
	client
	runID string
}

func newRealServer(t *testing.T) *realServer {
	clock, err := redistest.NewClock(t)
	if errors.Is(err, redistest.ErrNoClock) {
		t.Skip(err)
	}
	require.NoError(t, err)
	c := redistest.Start(t, redistest.WithClock(clock)).Admin()
	require.NoError(t, clock.StopAt(time.UnixMicro(clockUs)))
	for range 10 {
		shown, err := c.Time(t.Context()).Result()
		require.NoError(t, err)
		if shown.UnixMicro() != clockUs {
			t.Skip("the rules compare expiries, and this server's clock cannot be stopped")
		}
	}
	return &realServer{client{t, c}, c.InfoMap(t.Context(), "server").Item("Server", "run_id")}
}

func (s *realServer) run(given state, call invocation, m memory) (any, state) {
	s.load(given)
	if m == full {
		s.setMaxMemory("1")
		defer s.setMaxMemory("0")
	}
	args := slices.Clone(call.args)
	if i := slices.Index(args, ownRunID); i >= 0 {
		args[i] = s.runID
	}
	return s.eval(call.script, call.keys, args...), s.state()
}

func (s *realServer) setMaxMemory(bytes string) {
	require.NoError(s.t, s.c.ConfigSet(s.t.Context(), "maxmemory", bytes).Err())
}

func (s *realServer) load(keys state) {
	s.t.Helper()
	ctx, pipe := s.t.Context(), s.c.Pipeline()
	pipe.FlushAll(ctx)
	for key, value := range keys {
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

func (s *realServer) state() state {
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
