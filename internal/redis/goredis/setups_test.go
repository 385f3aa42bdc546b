package goredis_test

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"maps"
	"net"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/redis/go-redis/v9/auth"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/internal/redis/redisstore"
	"github.com/holdfast-go/holdfast/internal/redistest"
)

// fields are values of options, by name. The four types of options share most names.
type fields map[string]any

// fit reports whether a type of options has all the fields, with these types.
func (f fields) fit(options reflect.Type) bool {
	for name, value := range f {
		field, ok := options.FieldByName(name)
		if !ok || !reflect.TypeOf(value).AssignableTo(field.Type) {
			return false
		}
	}
	return true
}

// servers are the addresses of a test's servers. Only the user "app" may touch keys that begin with "login".
type servers struct {
	plain, secure      [2]string
	members, sentinels []string // the Sentinels know the plain servers as "0" and "1", and a replica of the first
	secureMember       string
	secureSentinels    []string
	secureName, socket string
	tls                *tls.Config
}

// kind is one constructor of go-redis.
type kind struct {
	options reflect.Type
	base    fields
	open    func(...fields) redis.UniversalClient
}

func kindOf[O any, C redis.UniversalClient](construct func(*O) C, base fields) kind {
	return kind{reflect.TypeFor[O](), base, func(all ...fields) redis.UniversalClient {
		options := new(O)
		for _, f := range all {
			for name, value := range f {
				reflect.ValueOf(options).Elem().FieldByName(name).Set(reflect.ValueOf(value))
			}
		}
		return construct(options)
	}}
}

func (s *servers) kinds() map[string]kind {
	sentinel := fields{"SentinelAddrs": s.sentinels, "MasterName": "0"}
	return map[string]kind{
		"Client":          kindOf(redis.NewClient, fields{"Addr": s.plain[0]}),
		"Failover":        kindOf(redis.NewFailoverClient, sentinel),
		"FailoverCluster": kindOf(redis.NewFailoverClusterClient, sentinel),
		"Cluster":         kindOf(redis.NewClusterClient, fields{"Addrs": s.members}),
		"Ring": kindOf(redis.NewRing, fields{
			"Addrs":       map[string]string{"0": s.plain[0], "1": s.plain[1]},
			"HeartbeatFn": func(context.Context, *redis.Client) bool { return true },
		}),
	}
}

// setups are ways to set go-redis up. Each is tried with all constructors whose options it fits.
func (s *servers) setups() map[string]fields {
	numbered := map[string]string{"0": "0", "1": "1"}
	return map[string]fields{
		"defaults":            {},
		"login by password":   {"Username": "app", "Password": "secret"},
		"login without one":   {"Username": "guest", "AuthEmptyPassword": true},
		"login by a provider": {"CredentialsProvider": func() (string, string) { return "app", "secret" }},
		"login with context":  {"CredentialsProviderContext": func(context.Context) (string, string, error) { return "app", "secret", nil }},
		"login by a stream":   {"StreamingCredentialsProvider": stream{}},
		"login in OnConnect":  {"OnConnect": func(ctx context.Context, c *redis.Conn) error { return c.AuthACL(ctx, "app", "secret").Err() }},
		"Sentinel's password": {"SentinelUsername": "app", "SentinelPassword": "secret"},
		"Sentinel's user":     {"SentinelUsername": "guest", "SentinelAuthEmptyPassword": true},

		"database":     {"DB": 3},
		"RESP2, names": {"Protocol": 2, "ClientName": "shop", "IdentitySuffix": "test"},
		"no identity":  {"DisableIdentity": true, "DisableIndentity": true},
		"timeouts":     {"DialTimeout": time.Minute, "ReadTimeout": time.Minute, "WriteTimeout": time.Minute, "ContextTimeoutEnabled": true},
		"no timeouts":  {"DialTimeout": time.Duration(-1), "ReadTimeout": time.Duration(-1), "WriteTimeout": time.Duration(-1)},
		"no deadlines": {"ReadTimeout": time.Duration(-2), "WriteTimeout": time.Duration(-2), "Dialer": dialTunnel},
		"no retries":   {"MaxRetries": -1, "MinRetryBackoff": time.Duration(-1), "MaxRetryBackoff": time.Duration(-1)},
		"no redirects": {"MaxRedirects": -1},
		"dial retries": {"DialerRetries": 2, "DialerRetryTimeout": time.Millisecond, "DialerRetryBackoff": redis.DialRetryBackoffConstant(time.Millisecond)},
		"lifetimes":    {"ConnMaxLifetime": 50 * time.Millisecond, "ConnMaxLifetimeJitter": time.Millisecond, "ConnMaxIdleTime": 10 * time.Millisecond},
		"small pool":   {"PoolSize": 1, "MaxActiveConns": 1, "PipelinePoolSize": -1},
		"spare conns":  {"MinIdleConns": 2},
		"cache":        {"ClientSideCacheConfig": &redis.ClientSideCacheConfig{}},
		"limiter":      {"Limiter": limiter(func(error) {})},
		"recorder":     {"OTelRecorder": new(recorder)},

		"unix socket":    {"Network": "unix", "Addr": s.socket, "NodeAddress": "elsewhere"},
		"TLS":            {"TLSConfig": s.tls, "Addr": s.secure[0]},
		"TLS, Sentinels": {"TLSConfig": s.tls, "SentinelAddrs": s.secureSentinels, "MasterName": s.secureName},
		"TLS, members":   {"TLSConfig": s.tls, "Addrs": []string{s.secureMember}},
		"TLS, shards":    {"TLSConfig": s.tls, "Addrs": map[string]string{"0": s.secure[0], "1": s.secure[1]}},

		"replica reads":            {"ReadOnly": true},
		"replica reads by latency": {"RouteByLatency": true, "RouteByLatencyTolerance": time.Millisecond},
		"replica reads at random":  {"RouteRandomly": true},
		"no routing policies":      {"DisableRoutingPolicies": true, "ClusterStateReloadInterval": time.Millisecond},
		"slots of one's own": {"Addrs": []string(nil), "ClusterSlots": func(context.Context) ([]redis.ClusterSlot, error) {
			return []redis.ClusterSlot{
				{Start: 0, End: 8191, Nodes: []redis.ClusterNode{{Addr: s.plain[1]}}},
				{Start: 8192, End: 16383, Nodes: []redis.ClusterNode{{Addr: s.plain[0]}}},
			}, nil
		}},
		"translated addresses": {"NewClient": translate, "Dialer": dialByName},
		"a hash of one's own":  {"NewConsistentHash": func([]string) redis.ConsistentHash { return lastByte{} }, "HeartbeatFrequency": time.Millisecond},
		"shards are databases": {"Addrs": numbered, "NewClient": func(o *redis.Options) *redis.Client {
			return redis.NewClient(&redis.Options{Addr: s.plain[0], DB: int(o.Addr[0] - '0')})
		}},
		"shards are Sentinel sets": {"Addrs": numbered, "NewClient": func(o *redis.Options) *redis.Client {
			return redis.NewFailoverClient(&redis.FailoverOptions{MasterName: o.Addr, SentinelAddrs: s.sentinels})
		}},
		"shards share a gateway": {"Addrs": numbered, "NewClient": func(o *redis.Options) *redis.Client {
			return behindGateway(&redis.Options{Addr: s.plain[o.Addr[0]-'0']})
		}},
	}
}

// notApplying are the options that no setup has, by the reason.
var notApplying = map[string]string{
	"they tune the client's pools, and a Locker has its own connections": `ReadBufferSize WriteBufferSize PoolFIFO PoolTimeout
		MaxIdleConns MaxConcurrentDials ConnMaxLifetimeReapInterval PipelineReadBufferSize PipelineWriteBufferSize
		PipelineMinIdleConns AutoPipelineOptions`,
	"a Locker's connections speak RESP2": `UnstableResp3 PushNotificationProcessor MaintNotificationsConfig`,
	"they tune the cache, which locks do not use": `ClientSideCacheTrackingMode ClientSideCacheable ClientSideCache ClientSideCacheStrategy
		ClientSideCacheRefreshOnInvalidate ClientSideCacheCoalesceMisses ClientSideCacheInvalidationBatchWindow`,
	"they route reads and commands without keys": `CommandMetadata FailingTimeoutSeconds ShardPicker`,
	"the client's own SET fails on replicas":     `ReplicaOnly UseDisconnectedReplicas`,
}

// If this fails after an upgrade of go-redis, decide what the new field means for a Locker's connections.
func TestEveryOptionIsDecided(t *testing.T) {
	s := new(servers)
	for _, k := range s.kinds() {
		decided := slices.Collect(maps.Keys(k.base))
		for _, names := range notApplying {
			decided = append(decided, strings.Fields(names)...)
		}
		for _, setup := range s.setups() {
			if setup.fit(k.options) {
				decided = slices.AppendSeq(decided, maps.Keys(setup))
			}
		}
		for field := range k.options.Fields() {
			assert.True(t, !field.IsExported() || slices.Contains(decided, field.Name), "%v.%s is not decided", k.options, field.Name)
		}
	}
}

func TestLockerWorksIfItsClientDoes(t *testing.T) {
	redistest.Long(t)
	s := startServers(t)

	// The setups run side by side, because they mostly wait. t.Parallel would allow only one for each processor.
	var running sync.WaitGroup
	defer running.Wait()
	room, serial := make(chan struct{}, 8), 0
	start := func(name, prefix string, open func(*testing.T) redis.UniversalClient, newLocker lockerFunc) {
		room <- struct{}{}
		serial++
		prefix = fmt.Sprint(prefix, serial, ":")
		running.Go(func() {
			defer func() { <-room }()
			t.Run(name, func(t *testing.T) { checkSetup(t, prefix, open, newLocker) })
		})
	}
	for kindName, k := range s.kinds() {
		for name, setup := range s.setups() {
			refusedByClient := kindName == "Failover" && strings.HasPrefix(name, "replica reads")
			if !setup.fit(k.options) || refusedByClient {
				continue
			}
			prefix := "open:"
			if strings.HasPrefix(name, "login") {
				prefix = "login:"
			}
			open := func(t *testing.T) redis.UniversalClient { return closing(t, k.open(k.base, setup)) }
			start(kindName+"/"+name, prefix, open, newWithPrefix)
			if kindName == "Client" {
				start("majority/"+name, prefix, open, newMajority)
			}
		}
		openWrapped := func(t *testing.T) redis.UniversalClient { return wrapped{closing(t, k.open(k.base))} }
		start(kindName+"/wrapped", "open:", openWrapped, newWithPrefix)
	}
}

// lockerFunc returns a Locker that is closed at the end of the test.
type lockerFunc func(t *testing.T, client redis.UniversalClient, prefix string) *holdfast.Locker

func newWithPrefix(t *testing.T, client redis.UniversalClient, prefix string) *holdfast.Locker {
	t.Helper()
	return newLocker(t, client, holdfast.WithPrefix(prefix))
}

// checkSetup runs all checks on clients that open returns.
func checkSetup(t *testing.T, prefix string, open func(*testing.T) redis.UniversalClient, newLocker lockerFunc) {
	t.Helper()
	first := newLocker(t, open(t), prefix)
	compareWithClient(t, open(t), prefix, first, newLocker(t, open(t), prefix))

	if !canSubscribe(t, open(t)) {
		return
	}
	counted, polls := open(t), new(pollCounter)
	counted.AddHook(polls)
	second := newLocker(t, counted, prefix)
	checkHandOverByMessage(t, "e", first, second, polls)
	checkBreakByMessage(t, "f", second, first)
}

// canSubscribe reports whether the client's own subscriptions work. They need sockets that support deadlines.
func canSubscribe(t *testing.T, client redis.UniversalClient) bool {
	t.Helper()
	_, err := closing(t, client.Subscribe(t.Context(), "own")).Receive(t.Context())
	if errors.Is(err, errors.ErrUnsupported) {
		return false
	}
	require.NoError(t, err)
	return true
}

// compareWithClient checks that locks are taken, renewed and handed over where client has their keys.
func compareWithClient(t *testing.T, client redis.UniversalClient, prefix string, first, second *holdfast.Locker) {
	ctx := t.Context()
	for _, key := range []string{"a", "b", "c", "d"} { // some on each server
		onPrimary := func(command string) *redis.Cmd {
			return client.Eval(ctx, "return redis.call(ARGV[1], KEYS[1])", []string{prefix + key}, command)
		}
		require.NoError(t, client.Set(ctx, prefix+key, "data", 0).Err(), "the client itself")
		require.NoError(t, client.Del(ctx, prefix+key).Err())

		lock, err := first.Acquire(ctx, key, holdfast.WithRenewEvery(10*time.Millisecond))
		require.NoError(t, err)
		require.Contains(t, fmt.Sprint(onPrimary("get").Val()), lock.Owner())

		handedOver := make(chan error, 1)
		go func() { // ends with the test at the latest
			handedOver <- second.Do(ctx, key, func(context.Context) error {
				assert.Error(t, lock.Err(), "two hold the lock")
				assert.NotContains(t, onPrimary("get").Val(), lock.Owner())
				return nil
			})
		}()
		require.True(t, client.Expire(ctx, prefix+key, longTTL/2).Val())
		redistest.Eventually(t, time.Minute, "a renewal", func() bool {
			left, _ := onPrimary("pttl").Int64()
			return left > longTTL.Milliseconds()/2
		})
		if first.Guarantees().Fair {
			redistest.Eventually(t, time.Minute, "a waiter", func() bool {
				return client.Exists(ctx, "{"+prefix+key+"}:queue", "{"+prefix+key+"}:entries").Val() == 1 // the second on a majority
			})
		}
		require.NoError(t, lock.Release())
		require.NoError(t, <-handedOver)
		if s, ok := first.Store().(*redisstore.Store); ok {
			s.Router().Reload() // as after a slow reply: from now on it reads the layout of a Cluster itself
		}
	}
}

func startServers(t *testing.T) *servers {
	ctx, withTLS := t.Context(), redistest.WithTLS(t)
	dir, err := os.MkdirTemp("", "") // that of the test may be too long for a socket
	require.NoError(t, err)
	t.Cleanup(func() { os.RemoveAll(dir) })
	s := &servers{socket: filepath.Join(dir, "redis")}
	set, other := redistest.StartSentinel(t), redistest.Start(t, redistest.WithConfig("unixsocket", s.socket))
	cluster, secureSet, sentinel := redistest.StartCluster(t, 2), redistest.StartSentinel(t, withTLS), set.Sentinels[0]
	s.plain, s.members, s.sentinels = [2]string{set.Primary.Addr(), other.Addr()}, []string{cluster.Nodes[0].Addr()}, []string{sentinel.Addr()}
	s.secure, s.tls = [2]string{secureSet.Primary.Addr(), redistest.Start(t, withTLS).Addr()}, secureSet.Primary.TLSConfig()
	s.secureMember, s.secureSentinels, s.secureName = redistest.StartCluster(t, 2, withTLS).Nodes[0].Addr(), secureSet.SentinelAddrs(), secureSet.MasterName
	for name, primary := range []*redistest.Server{set.Primary, other} {
		require.NoError(t, sentinel.Admin().Do(ctx, "sentinel", "monitor", name, "127.0.0.1", primary.Port(), 2).Err())
	}
	for _, server := range append([]*redistest.Server{set.Primary, set.Replica, other, sentinel, cluster.AddReplica(0)}, cluster.Nodes...) {
		require.NoError(t, server.Admin().ACLSetUser(ctx, "app", "on", ">secret", "~*", "&*", "+@all").Err())
		require.NoError(t, server.Admin().ACLSetUser(ctx, "guest", "on", "nopass", "~*", "&*", "+@all").Err())
		require.NoError(t, server.Admin().ACLSetUser(ctx, "default", "resetkeys", "~*open:*", "~holdfast:*").Err())
	}
	return s
}

type stream struct{}

func (stream) Subscribe(auth.CredentialsListener) (auth.Credentials, auth.UnsubscribeFunc, error) {
	return auth.NewBasicCredentials("app", "secret"), func() error { return nil }, nil
}

// lastByte is a [redis.ConsistentHash] for the shards "0" and "1".
type lastByte struct{}

func (lastByte) Get(key string) string { return fmt.Sprint(key[len(key)-1] % 2) }

// tunnel is a connection without deadlines, like those of SSH.
type tunnel struct{ net.Conn }

func (tunnel) SetDeadline(time.Time) error      { return errors.ErrUnsupported }
func (tunnel) SetReadDeadline(time.Time) error  { return errors.ErrUnsupported }
func (tunnel) SetWriteDeadline(time.Time) error { return errors.ErrUnsupported }

func dialTunnel(ctx context.Context, network, addr string) (net.Conn, error) {
	conn, err := new(net.Dialer).DialContext(ctx, network, addr)
	return tunnel{conn}, err
}
