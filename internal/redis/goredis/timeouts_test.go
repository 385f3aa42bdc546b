package goredis_test

import (
	"context"
	"net"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast/internal/faultproxy"
	"github.com/holdfast-go/holdfast/internal/redis/wire"
)

// These tests run on virtual time.

// A Router's command ends as the client's own does, and at the same time.
func TestTimeoutsMeanWhatTheyMeanToTheClient(t *testing.T) {
	const ms = time.Millisecond
	for name, c := range map[string]struct {
		dial, read time.Duration
		slow       string // a command
		delay      time.Duration
	}{
		"a reply takes too long":               {read: 300 * ms, slow: "get", delay: time.Second},
		"a long ReadTimeout":                   {read: time.Minute, slow: "get", delay: 20 * time.Second},
		"no ReadTimeout":                       {read: -1, slow: "get", delay: 20 * time.Second},
		"DialTimeout does not cover the login": {dial: 20 * ms, slow: "hello", delay: 100 * ms},
		"ReadTimeout does":                     {read: 20 * time.Second, slow: "hello", delay: 19 * time.Second},
	} {
		for kind, open := range map[string]func(*testing.T, *rig) redis.UniversalClient{
			"one server": func(t *testing.T, r *rig) redis.UniversalClient { return r.client(t) },
			"a shard":    func(t *testing.T, r *rig) redis.UniversalClient { return r.ring(t, -1) },
			"Sentinel": func(t *testing.T, r *rig) redis.UniversalClient {
				o := r.options
				o.Addr, o.MaintNotificationsConfig = "FailoverClient", noLookups
				o.Dialer = func(ctx context.Context, network, _ string) (net.Conn, error) {
					return r.options.Dialer(ctx, network, r.Addr())
				}
				return closing(t, redis.NewClient(&o))
			},
		} {
			inBubble(t, kind+"/"+name, func(t *testing.T, r *rig) {
				r.options.DialTimeout, r.options.ReadTimeout, r.options.MaxRetries = c.dial, c.read, -1
				r.Inject(faultproxy.Rule{Match: faultproxy.Command(c.slow), Do: faultproxy.Delay(c.delay)})
				require.NoError(t, r.server.Set("k", "v"))
				start := time.Now()
				want := open(t, r).Get(t.Context(), "k").Val()
				end := time.Now().Add(time.Since(start))
				reply := newRouter(t, open(t, r)).Sender(wire.Reading).Send(t.Context(), wire.New("get", "k"))
				require.Equal(t, want, reply.Text(), reply.Err)
				require.WithinRange(t, time.Now(), end, end.Add(time.Second)) // with Sentinel it also waits for the pool
			})
		}
	}
}

func TestLoginOfAMajorityHasTheClientsTimeout(t *testing.T) {
	inBubble(t, "longer than the node timeout", func(t *testing.T, r *rig) {
		r.Inject(faultproxy.Rule{Match: faultproxy.Command("hello"), Do: faultproxy.Delay(4 * time.Second)})
		require.NoError(t, newMajority(t, r.client(t), "").Do(t.Context(), "k", func(context.Context) error { return nil }))
	})
}
