package main

import (
	"context"
	"crypto/rand"
	mathrand "math/rand/v2"
	"strconv"

	"github.com/redis/go-redis/v9"

	"github.com/holdfast-go/holdfast"
)

// grouping is a subject whose locks can have several holders. Its methods wait as acquire does.
type grouping interface {
	place(ctx context.Context, key string, limit int) (hold, error)
	read(ctx context.Context, key string) (hold, error)
}

// take takes the kind of lock that the job asks for. A subject that has only exclusive locks does what
// its users must: it waits for one of so many keys, drawn at random, and lets readers take turns.
func (w *worker) take(ctx context.Context, reads bool) (hold, error) {
	g, groups := w.s.(grouping)
	switch {
	case groups && reads:
		return g.read(ctx, w.key)
	case groups && w.j.Places > 0:
		return g.place(ctx, w.key, w.j.Places)
	case w.j.Places > 0:
		return w.s.acquire(ctx, w.key+":"+strconv.Itoa(mathrand.N(w.j.Places)))
	}
	return w.s.acquire(ctx, w.key)
}

func (h *holdfastSubject) place(ctx context.Context, key string, limit int) (hold, error) {
	lock, err := h.locks.Acquire(ctx, key, holdfast.WithLimit(limit))
	return holdfastHold{lock}, err
}

func (h *holdfastSubject) read(ctx context.Context, key string) (hold, error) {
	lock, err := h.locks.Acquire(ctx, key, holdfast.Shared())
	return holdfastHold{lock}, err
}

// bareEnter adds ARGV[1] for ARGV[2] ms to a sorted set of at most ARGV[3] holders, by deadline. The set
// and a writer's string have the same key, and so exclude each other.
var bareEnter = redis.NewScript(`local t = redis.call("TIME")
local now = t[1] * 1000 + math.floor(t[2] / 1000)
if type(redis.pcall("ZREMRANGEBYSCORE", KEYS[1], 0, now)) == "table" then return 0 end
if redis.call("ZCARD", KEYS[1]) >= tonumber(ARGV[3]) then return 0 end
redis.call("ZADD", KEYS[1], now + ARGV[2], ARGV[1])
return redis.call("PEXPIRE", KEYS[1], ARGV[2])`)

type bareMember struct {
	client     redis.UniversalClient
	key, token string
}

func (m bareMember) release() error { return m.client.ZRem(context.Background(), m.key, m.token).Err() }

func (b *bareGoRedis) place(ctx context.Context, key string, limit int) (hold, error) {
	m := bareMember{b.client, key, rand.Text()}
	return m, poll(ctx, func() (bool, error) {
		return bareEnter.Run(ctx, b.client, []string{key}, m.token, b.ttl.Milliseconds(), limit).Bool()
	})
}

func (b *bareGoRedis) read(ctx context.Context, key string) (hold, error) {
	return b.place(ctx, key, 1<<30)
}
