package schedule

import (
	"context"
	"net"
	"sync"
	"testing/synctest"
	"time"

	"github.com/alicebob/miniredis/v2"
	"github.com/redis/go-redis/v9"

	"github.com/holdfast-go/holdfast/internal/faultproxy"
	"github.com/holdfast-go/holdfast/internal/memredis"
)

// mini is a miniredis in a bubble, on its virtual time.
type mini struct {
	m       *miniredis.Miniredis
	network *faultproxy.Memory
	hook    redis.Hook // of the clients; nil: none
	clients []*redis.Client

	restarting sync.Mutex // who connects meanwhile waits, and is not refused
}

const address = "127.0.0.1:1"

func newMini(hook redis.Hook) *mini {
	p := &mini{m: miniredis.NewMiniRedis(), network: faultproxy.NewMemory(), hook: hook}
	p.m.ClockTTL(true)
	memredis.Host(p.network, address, p.m)
	return p
}

func (p *mini) dial(ctx context.Context, network, addr string) (net.Conn, error) {
	p.restarting.Lock()
	defer p.restarting.Unlock()
	return p.network.Dial(ctx, network, addr)
}

func (p *mini) restart() bool {
	p.restarting.Lock()
	defer p.restarting.Unlock()
	p.m.Close()
	memredis.Host(p.network, address, p.m)
	return false
}

func (p *mini) client() *redis.Client {
	c := redis.NewClient(&redis.Options{Addr: address, Protocol: 2, DisableIdentity: true, Dialer: p.dial})
	if p.hook != nil {
		c.AddHook(p.hook)
	}
	p.clients = append(p.clients, c)
	return c
}

func (p *mini) close() {
	for _, c := range p.clients {
		_ = c.Close()
	}
	p.m.Close()
}

func (p *mini) look(key string) (string, time.Duration) {
	value, err := p.m.Get(key)
	if err != nil {
		return "", 0
	}
	return value, p.m.TTL(key)
}

func (p *mini) put(key, value string, ttl time.Duration) {
	_ = p.m.Set(key, value)
	p.m.SetTTL(key, ttl)
}

func (p *mini) remove(key string)     { p.m.Del(key) }
func (p *mini) flush()                { p.m.FlushAll() }
func (p *mini) keys() []string        { return p.m.Keys() }
func (p *mini) pass(d time.Duration)  { time.Sleep(d) } // virtual time
func (p *mini) exact() bool           { return true }
func (p *mini) length(key string) int { names, _ := p.m.ZMembers(key); return len(names) }

func (p *mini) settle(done func() bool) bool {
	synctest.Wait()
	for start := time.Now(); !done(); synctest.Wait() {
		if time.Since(start) > 5*time.Second {
			return false
		}
		time.Sleep(10 * time.Millisecond) // virtual time
	}
	return true
}
