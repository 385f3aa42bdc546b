package clients

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"strings"
	"testing"
	"time"

	redigo "github.com/gomodule/redigo/redis"
	"github.com/redis/go-redis/v9"
	"github.com/redis/rueidis"
	"github.com/stretchr/testify/require"
	"github.com/valkey-io/valkey-go"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/internal/redistest"
	redigostore "github.com/holdfast-go/holdfast/store/redigo"
	rueidisstore "github.com/holdfast-go/holdfast/store/rueidis"
	valkeystore "github.com/holdfast-go/holdfast/store/valkey"
)

// patience ends a test that hangs.
const patience = time.Minute

// target is where a client connects to.
type target struct {
	addrs          []string
	masterName     string // the addresses are those of Sentinels
	user, password string
}

func at(addr string) target { return target{addrs: []string{addr}} }

func sentinelsOf(set *redistest.SentinelSet) target {
	return target{addrs: set.SentinelAddrs(), masterName: set.MasterName}
}

// opener returns a Locker on a new client, which is closed at the end of the test.
type opener func(t *testing.T, to target, opts ...holdfast.Option) (*holdfast.Locker, error)

func (open opener) locker(t *testing.T, to target, opts ...holdfast.Option) *holdfast.Locker {
	t.Helper()
	defaults := []holdfast.Option{holdfast.WithLogger(slog.New(slog.DiscardHandler)), holdfast.WithWait(patience), holdfast.WithTTL(time.Hour)}
	l, err := open(t, to, append(defaults, opts...)...)
	require.NoError(t, err)
	t.Cleanup(func() { _ = l.Close() })
	return l
}

func onGoRedis(t *testing.T, to target, opts ...holdfast.Option) (*holdfast.Locker, error) {
	client := redis.NewClient(&redis.Options{Addr: to.addrs[0]})
	t.Cleanup(func() { _ = client.Close() })
	return holdfast.New(client, opts...)
}

func onRueidis(t *testing.T, to target, opts ...holdfast.Option) (*holdfast.Locker, error) {
	client, err := rueidis.NewClient(rueidis.ClientOption{
		InitAddress: to.addrs, Sentinel: rueidis.SentinelOption{MasterSet: to.masterName}, Username: to.user, Password: to.password,
		ConnLifetime: time.Second, DisableCache: true,
	})
	require.NoError(t, err)
	t.Cleanup(client.Close)
	return rueidisstore.New(client, opts...)
}

func onValkey(t *testing.T, to target, opts ...holdfast.Option) (*holdfast.Locker, error) {
	client, err := valkey.NewClient(valkey.ClientOption{InitAddress: to.addrs})
	require.NoError(t, err)
	t.Cleanup(client.Close)
	return valkeystore.New(client, opts...)
}

func onRedigo(_ *testing.T, to target, opts ...holdfast.Option) (*holdfast.Locker, error) {
	return redigostore.New(&redigo.Pool{DialContext: func(ctx context.Context) (redigo.Conn, error) {
		addr, err := primaryOf(ctx, to)
		if err != nil {
			return nil, err
		}
		return redigo.DialContext(ctx, "tcp", addr, redigo.DialUsername(to.user), redigo.DialPassword(to.password))
	}}, opts...)
}

func primaryOf(ctx context.Context, to target) (string, error) {
	if to.masterName == "" {
		return to.addrs[0], nil
	}
	sentinel := redis.NewSentinelClient(&redis.Options{Addr: to.addrs[0]})
	defer func() { _ = sentinel.Close() }()
	addr, err := sentinel.GetMasterAddrByName(ctx, to.masterName).Result()
	if err != nil {
		return "", err
	}
	return net.JoinHostPort(addr[0], addr[1]), nil
}

// eachAdapter runs a test in parallel for rueidis and redigo. valkey-go has the source of the former.
func eachAdapter(t *testing.T, test func(t *testing.T, open opener)) {
	redistest.Long(t)
	t.Parallel()
	for name, open := range map[string]opener{"rueidis": onRueidis, "redigo": onRedigo} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			test(t, open)
		})
	}
}

func hold(t *testing.T, l *holdfast.Locker, key string, opts ...holdfast.Option) *holdfast.Lock {
	t.Helper()
	k, err := l.Acquire(context.Background(), key, opts...)
	require.NoError(t, err)
	t.Cleanup(func() { _ = k.Release() })
	return k
}

func noWork(context.Context) error { return nil }

func inGrace(err error) bool {
	return errors.Is(err, holdfast.ErrUnavailable) && strings.Contains(err.Error(), "grace period")
}
