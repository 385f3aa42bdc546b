package redlock

import (
	"context"
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/internal/faultproxy"
	"github.com/holdfast-go/holdfast/internal/memredis"
	"github.com/holdfast-go/holdfast/internal/redis/keyspace"
)

// linkTo returns the transport to a durable server, as a Locker has it.
func linkTo(t *testing.T, c *redis.Client) transport {
	l := lockerOn(t, []redis.UniversalClient{c}, WithDurableInstances(), holdfast.WithTTL(time.Minute), WithNodeTimeout(patience))
	return storeOf(l).nodes[0].transport
}

const linkTTL = time.Hour // no more than a part of the last one passes in a test

func leaseOf(key, value string, token int64) lease {
	c := newLockArgs(key, value, token)
	return lease{&c, linkTTL}
}

// recentToken is neither too old for a server, nor ahead of its clock.
var recentToken = time.Now().Add(-time.Hour).UnixMicro()

// draw makes a request. Values and tokens are few, so that they meet.
func draw(r *rand.Rand) request {
	key := []string{"a", "b{x}"}[r.IntN(2)]
	token := recentToken + 1 + r.Int64N(12)
	if r.IntN(10) == 0 {
		token = time.Now().Add(time.Hour).UnixMicro()
	}
	fenced := r.IntN(3) > 0
	value := fencedValue(fmt.Sprint("h/", r.IntN(2)), token, r.IntN(4) == 0)
	if !fenced {
		value, token = fmt.Sprint("h/", r.IntN(3)), 0
	}
	q := request{
		op: operation(r.IntN(5)), lease: leaseOf(key, value, token), raise: fenced, publish: r.IntN(2) == 0,
	}
	q.ttl *= time.Duration(1 + r.IntN(3))
	switch {
	case q.op == opRelease && r.IntN(4) > 0:
		q.ttl = 0
	case q.op == opRenew:
		q.leases = []lease{q.lease}
		for range r.IntN(3) {
			q.leases = append(q.leases, leaseOf([]string{"a", "b{x}", "c"}[r.IntN(3)], value, token))
		}
	}
	return q
}

// disturbance is a command that others may send.
func disturbance(r *rand.Rand) []any {
	key := []string{"a", "b{x}"}[r.IntN(2)]
	return [][]any{
		{"del", key}, {"set", key, "other", "ex", 3600}, {"del", keyspace.Fence(key)}, {"set", floorKey, recentToken + r.Int64N(8)},
		{"set", keyspace.Fence(key), "many"},
		{"del", key, floorKey}, {"set", key, "data"}, {"hset", key, "f", "v"}, {"hset", keyspace.Fence(key), "f", "v"}, {"pexpire", key, 2 * linkTTL.Milliseconds()},
	}[r.IntN(10)]
}

// state is what a server has at these keys, each with what is left of it.
func state(t *testing.T, c *redis.Client, keys ...string) string {
	all, _ := c.Pipelined(t.Context(), func(p redis.Pipeliner) error { // errors are part of the state
		for _, key := range keys {
			p.Get(t.Context(), key)
			p.PTTL(t.Context(), key)
		}
		return nil
	})
	var b strings.Builder
	for i, key := range keys {
		value, left := all[2*i].(*redis.StringCmd), all[2*i+1].(*redis.DurationCmd)
		fmt.Fprintf(&b, "%s=%s %v (%d); ", key, value.Val(), value.Err(), minutes(left.Val()))
	}
	return b.String()
}

// minutes rounds up, so that the time which a test takes does not show.
func minutes(d time.Duration) int64 { return int64((max(d, 0) + time.Minute - 1) / time.Minute) }

// What most tests run on does what the scripts do on a real server: random requests to both get
// the same answers and leave the same behind.
func TestTransports(t *testing.T) {
	t.Parallel()
	real, memory := startServers(t, 1)[0], memredis.Start(t, faultproxy.NewMemory(), "127.0.0.1:1")
	seed := rand.Uint64()
	t.Log("seed", seed)
	keys := []string{"a", "b{x}", "c", keyspace.Fence("a"), keyspace.Fence("b{x}"), floorKey}
	for run := range uint64(max(3, atRandom(20))) {
		r := rand.New(rand.NewPCG(seed, run))
		admins := []*redis.Client{real.Admin(), memory.Admin()}
		var links []transport
		for _, a := range admins {
			require.NoError(t, a.FlushAll(t.Context()).Err())
			links = append(links, linkTo(t, a))
		}
		for step := range 100 {
			if r.IntN(8) == 0 {
				what := disturbance(r)
				for _, a := range admins {
					_ = a.Do(t.Context(), what...).Err() // a type may be wrong
				}
			}
			q := draw(r)
			at := fmt.Sprintf("seed %d, run %d, step %d: %+v", seed, run, step, q)
			var told [2]string
			for i, l := range links {
				q := q
				l.send(t.Context(), []*request{&q})
				require.True(t, q.needsRelease, at)
				refused, _, _ := strings.Cut(fmt.Sprint(q.err), " ") // the rest names the script
				told[i] = fmt.Sprint(refused, q.code, q.list, q.holder, minutes(q.left))
				if q.code == codeLow {
					told[i] += fmt.Sprint(q.counter)
				}
			}
			require.Equal(t, told[0], told[1], at)
			require.Equal(t, state(t, admins[0], keys...), state(t, admins[1], keys...), at)
		}
	}
}

// What is no lock stands in the way, or is an error that says so; it is never
// overwritten nor deleted.
func TestTransportsMeetOtherTypes(t *testing.T) {
	s := startServers(t, 1)[0]
	a := s.Admin()
	link := linkTo(t, s.Client())
	ask := func(op operation, token int64) *request {
		r := request{op: op, lease: leaseOf("k", "h/1", token), raise: token > 0}
		if r.op == opRenew {
			r.leases = []lease{r.lease}
		}
		link.send(t.Context(), []*request{&r})
		return &r
	}
	require.NoError(t, a.RPush(t.Context(), "k", 1).Err())
	for _, token := range []int64{0, 5} {
		r := ask(opAcquire, token)
		require.ErrorContains(t, r.err, "WRONGTYPE")
		require.True(t, isFinal(r.err))
		require.False(t, r.mayHaveRun())
		require.Equal(t, codeTaken, ask(opRelease, token).code)
	}
	require.Equal(t, codeTaken, ask(opRestore, 5).code)
	require.Equal(t, codeTaken, ask(opExtend, 0).code)
	require.Equal(t, []any{codeTaken}, ask(opRenew, 0).list)
	require.Equal(t, []string{"1"}, a.LRange(t.Context(), "k", 0, -1).Val())
	require.NoError(t, a.Del(t.Context(), "k", keyspace.Fence("k")).Err())

	for _, key := range []string{keyspace.Fence("k"), floorKey} {
		require.NoError(t, a.Set(t.Context(), key, "many", 0).Err())
		r := ask(opAcquire, 5)
		require.ErrorContains(t, r.err, "not a number", key)
		require.Equal(t, codeTaken, ask(opRestore, 5).code, key)
		require.Zero(t, a.Exists(t.Context(), "k").Val(), key)
		require.Equal(t, "many", a.Get(t.Context(), key).Val())
		require.NoError(t, a.Del(t.Context(), key).Err())
		require.NoError(t, a.RPush(t.Context(), key, 1).Err())
		require.ErrorContains(t, ask(opAcquire, 5).err, "WRONGTYPE", key)
		require.Zero(t, a.Exists(t.Context(), "k").Val(), key)
		require.NoError(t, a.Del(t.Context(), key).Err())
	}
}

// Many requests of all kinds that share one flight get the answers that are theirs, also
// when the server knows none of the scripts.
func TestTransportAnswersInOrder(t *testing.T) {
	s := startServers(t, 1)[0]
	link := linkTo(t, s.Client())
	for range 3 {
		require.NoError(t, s.Admin().FlushAll(t.Context()).Err())
		require.NoError(t, s.Admin().ScriptFlush(t.Context()).Err())
		var takes, rest []*request
		for i := range 30 {
			key := fmt.Sprint("k", i)
			r := request{lease: leaseOf(key, "h/"+key, 0)}
			taken := r
			takes = append(takes, &taken)
			if r.op = []operation{opExtend, opRenew, opRelease}[i%3]; r.op == opRenew {
				r.leases = []lease{r.lease, leaseOf("none", "h/x", 0)}
			}
			rest = append(rest, &r)
		}
		link.send(context.Background(), takes)
		link.send(context.Background(), rest)
		for i, r := range append(takes, rest...) {
			require.NoError(t, r.err, i)
			if r.op == opRenew {
				require.Equal(t, []any{int64(1), int64(0)}, r.list, i)
			} else {
				require.Equal(t, codeYes, r.code, i)
			}
		}
	}
}
