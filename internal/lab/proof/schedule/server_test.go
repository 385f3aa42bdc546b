package schedule

import (
	"context"
	"testing/synctest"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/holdfast-go/holdfast/internal/faultproxy"
	"github.com/holdfast-go/holdfast/internal/memredis"
	"github.com/holdfast-go/holdfast/internal/redistest"
)

// server is where a schedule runs, and what is done to it behind the library's back.
type server struct {
	client  func() *redis.Client
	command func(name string, args ...string) any
	restart func()

	// virtual says that time stands still while the library works, so that moments can be compared.
	// Such a server keeps its data in a restart; a real one loses it.
	virtual bool
}

// inMemory returns a server in a bubble, whose clients have the hooks.
func inMemory(t memredis.Test, hooks ...redis.Hook) server {
	s := memredis.Start(t, faultproxy.NewMemory(), "127.0.0.1:1")
	client := func() *redis.Client {
		c := s.Client()
		for _, hook := range hooks {
			c.AddHook(hook)
		}
		return c
	}
	return server{client: client, command: s.Do, restart: s.Reopen, virtual: true}
}

// onRedis empties a redis-server. It runs on real time: what passes is short, and leases are long.
func onRedis(t memredis.Test, s *redistest.Server) server {
	client := func() *redis.Client {
		c := redis.NewClient(&redis.Options{Addr: s.Addr(), DisableIdentity: true})
		t.Cleanup(func() { _ = c.Close() })
		return c
	}
	command := func(name string, args ...string) any {
		words := []any{name}
		for _, arg := range args {
			words = append(words, arg)
		}
		return s.Admin().Do(context.Background(), words...).Val()
	}
	command("FLUSHALL")
	return server{client: client, command: command, restart: s.Restart}
}

// look returns the value of the lock's key, "" if there is none, and what is left of its lease.
func (s server) look() (value string, left time.Duration) {
	ms, _ := s.command("PTTL", key).(int64)
	value, _ = s.command("GET", key).(string) // in real time it may have ended in between
	return value, time.Duration(ms) * time.Millisecond
}

func (s server) pass(d time.Duration) {
	if !s.virtual {
		d = min(d, d/100+time.Millisecond)
	}
	time.Sleep(d)
}

// settle waits until done, which must be soon, and reports whether it was.
func (s server) settle(done func() bool) bool {
	limit, pause, idle := 20*time.Second, time.Millisecond, func() {}
	if s.virtual {
		limit, pause, idle = 5*time.Second, 10*time.Millisecond, synctest.Wait
	}
	idle()
	for start := time.Now(); !done(); idle() {
		if time.Since(start) > limit {
			return false
		}
		time.Sleep(pause)
	}
	return true
}
