package simulation

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"runtime"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/internal/lab/proof/simulation/servers"
	"github.com/holdfast-go/holdfast/internal/lab/proof/simulation/world"
	"github.com/holdfast-go/holdfast/internal/redis/keyspace"
	"github.com/holdfast-go/holdfast/internal/redis/wire"
	"github.com/holdfast-go/holdfast/internal/redistest"
)

// The simulated servers are believed because each scene here goes the same way on real ones.
func TestSimulatedServersAgreeWithRealOnes(t *testing.T) {
	scenes := []struct {
		name     string
		topology topology
		play     func(*stage)
	}{
		{"restart without data", address, func(s *stage) { s.changePrimary(s.primary, func() {}, s.restart) }},
		{"restart from a snapshot", address, func(s *stage) { s.changePrimary(s.primary, s.save, s.restart) }},
		{"crash with lag", address, func(s *stage) { s.changePrimary(s.replica, s.lag, s.kill, s.failOver) }},
		{"the address moves", address, func(s *stage) { s.changePrimary(s.replica, s.lag, s.failOver) }},
		{"SENTINEL FAILOVER", sentinel, func(s *stage) { s.changePrimary(s.replica, func() {}, s.failOver) }},
		{"crash in a Cluster", cluster, func(s *stage) { s.changePrimary(s.replica, s.lag, s.kill, s.failOver) }},
		{"a slot moves", cluster, (*stage).moveSlot},
	}
	simulated := make([][]string, len(scenes))
	for i, scene := range scenes { // before any real client has goroutines
		require.NoError(t, world.Play(t, 1, world.Quiet, func(w *world.World) {
			simulated[i] = simulatedStage(w, scene.topology).run(scene.play)
			time.Sleep(2 * time.Minute) // what closed clients have begun ends
		}))
	}
	runtime.GC() // twice, which empties go-redis's pool of virtual timers
	runtime.GC()
	for i, scene := range scenes {
		t.Run(scene.name, func(t *testing.T) {
			onReal := realStage(t, scene.topology).run(scene.play)
			require.Equal(t, onReal, simulated[i])
			require.NotContains(t, strings.Join(onReal, "\n"), "never")
		})
	}
}

// tag puts all keys of a scene into a slot of the first shard.
const tag = "{b}"

// stage is a primary with its replica, real or simulated.
type stage struct {
	dial                    func(ctx context.Context, network, addr string) (net.Conn, error)
	options                 redis.UniversalOptions
	primary, replica, other string      // other is the second primary of a Cluster
	moved                   atomic.Bool // serviceAddr leads to the replica

	save, restart, lag, kill, promote func()
	beginMove, moveKeys, finishMove   func()

	seen    []string
	closers []func() error
}

func simulatedStage(w *world.World, top topology) *stage {
	site := servers.NewSite(w)
	primary := site.Start(ms)
	replica := primary.StartReplica()
	var saved servers.Dataset
	s := &stage{dial: w.NewHost("test").Dial, primary: primary.Addr(), replica: replica.Addr(), lag: replica.Lag, promote: replica.Promote}
	s.save = func() { saved = primary.Snapshot() }
	s.kill = func() { primary.Stop(world.Killed) }
	s.restart = func() {
		s.kill()
		primary.Boot(saved)
	}
	switch top {
	case sentinel:
		watcher := primary.StartSentinel()
		s.options = redis.UniversalOptions{MasterName: servers.MasterName, Addrs: []string{watcher.Addr()}}
		s.promote = func() {
			replica.Promote()
			watcher.Announce(primary, replica)
		}
	case cluster:
		other := site.Start(ms)
		site.FormCluster(primary, other)
		s.other, s.options.Addrs = other.Addr(), []string{other.Addr(), s.replica}
		s.promote = func() {
			replica.Promote()
			replica.HearOfFailover(primary, replica)
			other.HearOfFailover(primary, replica)
		}
		s.beginMove = func() {
			move := primary.BeginMove(keyspace.Slot(tag), other)
			s.moveKeys, s.finishMove = move.Keys, move.Finish
		}
	}
	return s
}

func realStage(t *testing.T, top topology) *stage {
	do := func(s *redistest.Server, args ...any) { require.NoError(t, s.Admin().Do(t.Context(), args...).Err()) }
	s := &stage{dial: new(net.Dialer).DialContext}
	var primary, replica *redistest.Server
	switch top {
	case sentinel:
		set := redistest.StartSentinel(t)
		primary, replica, s.promote = set.Primary, set.Replica, set.BeginFailover
		s.options = redis.UniversalOptions{MasterName: set.MasterName, Addrs: set.SentinelAddrs()}
	case cluster:
		set, slot := redistest.StartCluster(t, 2), keyspace.Slot(tag)
		primary, replica, s.other = set.Nodes[0], set.AddReplica(0), set.Nodes[1].Addr()
		s.options.Addrs = []string{s.other, replica.Addr()}
		s.promote = func() { do(replica, "cluster", "failover", "takeover") }
		s.beginMove = func() { set.BeginMove(slot, 1) }
		s.moveKeys = func() { set.MoveKeys(slot, 1) }
		s.finishMove = func() { set.FinishMove(slot, 1) }
	default:
		primary = redistest.Start(t, redistest.WithConfig("repl-diskless-sync", "yes", "repl-diskless-sync-delay", "0")) // which leaves no snapshot
		replica = primary.StartReplica()
		s.promote = func() { do(replica, "replicaof", "no", "one") }
	}
	s.primary, s.replica, s.kill, s.restart = primary.Addr(), replica.Addr(), primary.Kill, primary.Restart
	s.save = func() { do(primary, "save") }
	s.lag = func() {
		do(replica, "config", "set", "masterauth", "wrong", "masteruser", "nobody")
		do(primary, "client", "kill", "type", "replica")
	}
	return s
}

// run returns what a scene has seen.
func (s *stage) run(scene func(*stage)) []string {
	scene(s)
	for i := range s.closers {
		_ = s.closers[len(s.closers)-1-i]() // their servers may be gone
	}
	return s.seen
}

func (s *stage) see(what string, value any) { s.seen = append(s.seen, fmt.Sprint(what, ": ", value)) }

func (s *stage) await(what string, happened func() bool) {
	for end := time.Now().Add(time.Minute); !happened(); time.Sleep(20 * ms) {
		if time.Now().After(end) {
			s.see(what, "never")
			return
		}
	}
}

func (s *stage) failOver() {
	s.promote()
	s.moved.Store(true)
}

func (s *stage) admin(addr string) *redis.Client {
	client := redis.NewClient(&redis.Options{Addr: addr, Dialer: s.dial, Protocol: 2, MaxRetries: -1})
	s.closers = append(s.closers, client.Close)
	return client
}

// locker returns one whose grace and TTL are so long that a busy machine does not miss them.
func (s *stage) locker() *holdfast.Locker {
	o := s.options
	o.Protocol, o.Dialer = 2, s.dial
	if o.Addrs == nil {
		o.Addrs = []string{serviceAddr}
		o.Dialer = func(ctx context.Context, network, _ string) (net.Conn, error) {
			if s.moved.Load() {
				return s.dial(ctx, network, s.replica)
			}
			return s.dial(ctx, network, s.primary)
		}
	}
	client := redis.NewUniversalClient(&o)
	l, err := holdfast.New(client, holdfast.WithPrefix(tag), holdfast.WithGrace(20*sec), holdfast.WithTTL(time.Hour),
		holdfast.WithWait(time.Minute), holdfast.WithLogger(slog.New(slog.DiscardHandler)))
	if err != nil {
		panic(err)
	}
	s.closers = append(s.closers, client.Close, l.Close)
	return l
}

func (s *stage) hold(l *holdfast.Locker, key string, opts ...holdfast.Option) *holdfast.Lock {
	k, err := l.Acquire(context.Background(), key, opts...)
	s.see("acquiring "+key, err)
	return k
}

// changePrimary lets a Locker write after loseWrites, and looks at the server at addr after the steps.
func (s *stage) changePrimary(addr string, loseWrites func(), steps ...func()) {
	ctx, l, old, next := context.Background(), s.locker(), s.admin(s.primary), s.admin(addr)
	released := s.hold(l, "released")
	before, replica := old.Info(ctx).Val(), s.admin(s.replica)
	s.await("the replica has it", func() bool { return offset(replica.Info(ctx).Val()) >= offset(before) })
	loseWrites()
	s.see("its release", released.Release())
	k, place := s.hold(l, "k", holdfast.WithFencing()), s.hold(l, "limit", holdfast.WithLimit(2))
	for _, step := range steps {
		step()
	}
	s.await("both locks are restored", func() bool { return next.HGet(ctx, keyspace.Record(tag), "kept").Val() == "2" })
	s.await("the release is repeated", func() bool { return errors.Is(next.Get(ctx, tag+"released").Err(), redis.Nil) })
	after := next.Info(ctx).Val()
	for _, fields := range [][2]string{{"run_id", "run_id"}, {"master_replid", "master_replid"}, {"master_replid2", "master_replid"}} {
		s.see(fields[0]+" is the former "+fields[1], wire.InfoField(after, fields[0]) == wire.InfoField(before, fields[1]))
	}
	s.see("the key is the holder's", next.Get(ctx, tag+"k").Val() == k.Owner())
	s.await("a grant is refused for the grace", func() bool {
		_, err := l.Acquire(ctx, "released", holdfast.WithWait(200*ms))
		return err != nil && strings.Contains(err.Error(), "grace period")
	})
	s.see("the releases", errors.Join(k.Release(), place.Release()))
}

func offset(info string) (n int64) {
	_, _ = fmt.Sscan(wire.InfoField(info, "master_repl_offset"), &n) // else 0
	return n
}

// moveSlot asks both primaries for keys at each step, and extends a lock.
func (s *stage) moveSlot() {
	ctx, k := context.Background(), s.hold(s.locker(), "k")
	look := func(step string) {
		for i, addr := range []string{s.primary, s.other} {
			for _, keys := range [][]string{{tag + "k"}, {tag + "none"}, {tag + "k", tag + "none"}, {tag + "k", "elsewhere"}} {
				pipe := s.admin(addr).Pipeline()
				plain, _, asking := pipe.Exists(ctx, keys...), pipe.Do(ctx, "asking"), pipe.Exists(ctx, keys...)
				_, _ = pipe.Exec(ctx) // each command has its error
				s.see(fmt.Sprint(step, ", member ", i, keys), []any{replyCode(plain), replyCode(asking)})
			}
		}
		s.see(step+", Extend", k.Extend(ctx, time.Hour))
	}
	s.beginMove()
	look("begun")
	s.moveKeys()
	look("keys moved")
	s.finishMove()
	look("finished")
	s.see("the release", k.Release())
}

func replyCode(cmd *redis.IntCmd) any {
	if cmd.Err() != nil {
		return strings.Fields(cmd.Err().Error())[0]
	}
	return cmd.Val()
}
