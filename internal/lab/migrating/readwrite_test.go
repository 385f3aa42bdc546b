package migrating

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"strconv"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/internal/memredis"
)

// A hand-written read-write lock: a writer sets KEYS[1], and readers join the set KEYS[2], for a minute.
const (
	oldRead = `if redis.call("EXISTS", KEYS[1]) == 1 then return 0 end
		redis.call("SADD", KEYS[2], ARGV[1])
		return redis.call("EXPIRE", KEYS[2], 60)`
	oldWrite = `if redis.call("EXISTS", KEYS[1], KEYS[2]) > 0 then return 0 end
		redis.call("SET", KEYS[1], ARGV[1], "EX", 60)
		return 1`
	oldUnlock = `if redis.call("GET", KEYS[1]) == ARGV[1] then redis.call("DEL", KEYS[1]) end
		return redis.call("SREM", KEYS[2], ARGV[1])`
)

// catalogue is a replica of a service that moves from that lock to holdfast.
type catalogue struct {
	name   string
	client *redis.Client
	locker *holdfast.Locker
}

// A version is how one release of the service runs w as a reader or a writer.
type version func(c catalogue, ctx context.Context, writer bool, w work) error

func (c catalogue) old(ctx context.Context, writer bool, w work) error {
	keys, script := []string{"catalogue", "catalogue:readers"}, oldRead
	if writer {
		script = oldWrite
	}
	for {
		locked, err := c.client.Eval(ctx, script, keys, c.name).Bool()
		if err != nil {
			return err
		}
		if locked {
			defer c.client.Eval(context.WithoutCancel(ctx), oldUnlock, keys, c.name)
			return w(ctx)
		}
		time.Sleep(10 * time.Second)
	}
}

func (c catalogue) do(ctx context.Context, key string, writer bool, w work) error {
	if writer {
		return c.locker.Do(ctx, key, w)
	}
	return c.locker.Do(ctx, key, w, holdfast.Shared())
}

// firstUpdate takes holdfast's lock on a new key, and the old lock inside it.
func (c catalogue) firstUpdate(ctx context.Context, writer bool, w work) error {
	return c.do(ctx, "catalogue:v2", writer, func(ctx context.Context) error { return c.old(ctx, writer, w) })
}

// secondUpdate has removed the old lock.
func (c catalogue) secondUpdate(ctx context.Context, writer bool, w work) error {
	return c.do(ctx, "catalogue:v2", writer, w)
}

// oneStep keeps the key, which is enough for an exclusive lock.
func (c catalogue) oneStep(ctx context.Context, writer bool, w work) error {
	return c.do(ctx, "catalogue", writer, w)
}

// rollOut takes three replicas through the versions in a day, one replica at a time. Each hour they all want the lock, one of
// them to write. Redis fails under the holders at 7:00 and 17:00, while the replicas differ. rollOut returns who
// has entered beside whom, as "writer beside reader" and the like.
func rollOut(t *testing.T, versions ...version) (met map[string]bool) {
	met = map[string]bool{}
	synctest.Test(t, func(t *testing.T) {
		server := memredis.NewMiniredis(t)
		var replicas [3]catalogue
		for i := range replicas {
			client := redis.NewClient(&redis.Options{
				Addr: "127.0.0.1:1", Protocol: 2, DisableIdentity: true,
				Dialer: func(context.Context, string, string) (net.Conn, error) { return server.Dial() },
			})
			defer client.Close()
			locker, err := holdfast.New(client, holdfast.WithLogger(slog.New(slog.DiscardHandler)))
			require.NoError(t, err)
			defer locker.Close()
			replicas[i] = catalogue{strconv.Itoa(i), client, locker}
		}

		var mu sync.Mutex
		inside := map[int]string{} // roles by replica
		enter := func(i int, role string) {
			mu.Lock()
			defer mu.Unlock()
			for _, other := range inside {
				met[role+" beside "+other] = true
			}
			inside[i] = role
		}
		leave := func(i int) {
			mu.Lock()
			defer mu.Unlock()
			delete(inside, i)
		}

		steps := len(replicas)*(len(versions)-1) + 1 // the start, and one for each replaced replica
		for hour := range 24 {
			next, replaced, down := time.After(time.Hour), hour*steps/24, hour == 7 || hour == 17
			var callers sync.WaitGroup
			for i := len(replicas) - 1; i >= 0; i-- { // the oldest version first
				run, role := versions[(replaced+len(replicas)-1-i)/len(replicas)], "reader"
				if i == hour%len(replicas) {
					role = "writer"
				}
				callers.Go(func() {
					err := run(replicas[i], t.Context(), role == "writer", func(ctx context.Context) error {
						enter(i, role)
						defer leave(i)
						return workFor(35 * time.Second)(ctx)
					})
					outage := errors.Is(err, holdfast.ErrLost) || redis.HasErrorPrefix(err, "LOADING")
					assert.True(t, err == nil || (down && outage), "hour %d: %v", hour, err)
				})
				time.Sleep(time.Second)
			}
			if down {
				server.SetError("LOADING Redis is loading the dataset in memory")
				time.Sleep(40 * time.Second) // longer than the lease
				server.SetError("")
			}
			callers.Wait()
			<-next
		}
	})
	return met
}

func TestReadWriteLockMovesInTwoUpdates(t *testing.T) {
	met := rollOut(t, catalogue.old, catalogue.firstUpdate, catalogue.secondUpdate)
	require.Equal(t, map[string]bool{"reader beside reader": true}, met)
}

func TestReadWriteLockDoesNotMoveInOneUpdate(t *testing.T) {
	require.Contains(t, rollOut(t, catalogue.old, catalogue.oneStep), "writer beside reader")
}
