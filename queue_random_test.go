package holdfast

import (
	"context"
	"encoding"
	"errors"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/alicebob/miniredis/v2"
	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast/fencing"
	"github.com/holdfast-go/holdfast/internal/bound"
)

// lossyNetwork delays, loses and repeats
// requests, answers and messages, until it is mended.
type lossyNetwork struct {
	random func(n int) int
	mended *atomic.Bool
	bad    int // one in so many goes wrong
}

// send passes one request on.
func (s *lossyNetwork) send(fn func() error) error {
	if s.mended.Load() {
		return fn()
	}
	pause := func() {
		time.Sleep(time.Duration(s.random(20)) * time.Millisecond)
		if s.random(s.bad) == 0 {
			time.Sleep(time.Duration(s.random(3000)) * time.Millisecond)
		}
	}
	pause()
	if s.random(s.bad) == 0 {
		return errors.New("connection reset")
	}
	if s.random(2*s.bad) == 0 { // a copy that runs late
		time.AfterFunc(time.Duration(s.random(1500))*time.Millisecond, func() { _ = fn() })
		return errors.New("i/o timeout")
	}
	err := fn()
	pause()
	if s.random(s.bad) == 0 {
		return errors.New("i/o timeout")
	}
	return err
}

// intercept passes a command on, and leads the messages for its waiters through relay.
func (s *lossyNetwork) intercept(ctx context.Context, cmd redis.Cmder, next redis.ProcessHook) error {
	if !strings.HasPrefix(cmd.Name(), "eval") {
		return next(ctx, cmd)
	}
	sent := redis.NewCmd(ctx, slices.Clone(cmd.Args())...)
	for i, arg := range sent.Args() {
		switch arg := arg.(type) {
		case string:
			sent.Args()[i] = strings.Replace(arg, "PUBLISH holdfast:", "PUBLISH lossy:", 1)
		case encoding.BinaryMarshaler: // it has been written, whatever becomes of it
			sent.Args()[i], _ = arg.MarshalBinary()
		}
	}
	_, err := bound.Call(ctx, func() (any, error) {
		return nil, s.send(func() error { return next(context.Background(), sent) })
	})
	if err == nil {
		cmd.(interface{ SetVal(any) }).SetVal(sent.Val())
	}
	return err
}

// relay passes messages on until the subscription is closed: never, once or twice, and in any order.
func (s *lossyNetwork) relay(m *miniredis.Miniredis, from *redis.PubSub) {
	for {
		msg, err := from.ReceiveMessage(context.Background())
		if err != nil {
			return
		}
		publish := func() { m.Publish(strings.Replace(msg.Channel, "lossy:", "holdfast:", 1), msg.Payload) }
		if s.mended.Load() {
			go publish()
			continue
		}
		for range []int{0, 1, 1, 1, 2}[s.random(5)] {
			time.AfterFunc(time.Duration(s.random([]int{20, 4000}[s.random(2)]))*time.Millisecond, publish)
		}
	}
}

// Random schedules with delay, loss, repetition, reordering, late execution and
// clients that give up: no belief outlives the key, tokens grow from grant to grant,
// everybody is served once the network is mended, and nothing is left behind.
func TestQueueAtRandom(t *testing.T) {
	seed := rand.Uint64()
	t.Logf("seed %d", seed)
	for round := range uint64(rounds(8)) {
		bubble(t, func(t *testing.T, m *miniredis.Miniredis) { queueAtRandom(t, m, rand.New(rand.NewPCG(seed, round))) })
	}
}

func queueAtRandom(t *testing.T, m *miniredis.Miniredis, r *rand.Rand) {
	var (
		mu      sync.Mutex
		beliefs []*Lock
		last    fencing.Token
		mended  atomic.Bool
		served  atomic.Int64
		wg      sync.WaitGroup
	)
	random := func(n int) int { mu.Lock(); defer mu.Unlock(); return r.IntN(n) }
	ttl := []time.Duration{400 * time.Millisecond, 2 * time.Second, 5 * time.Second}[random(3)]
	bad := []int{3, 6, 20}[random(3)]
	check := func() {
		mu.Lock()
		defer mu.Unlock()
		valid := 0
		for _, k := range beliefs {
			if k.Err() != nil {
				continue
			}
			valid++
			if owner, _ := m.Get("k"); k.Err() == nil && owner != k.Owner() {
				t.Errorf("the belief of %s outlives the key, which has %q", k.Owner(), owner)
			}
		}
		assert.LessOrEqual(t, valid, 1)
	}
	granted := func(k *Lock) {
		defer check()
		mu.Lock()
		defer mu.Unlock()
		if k.Err() == nil { // else another may have come in between
			assert.Greater(t, k.Token(), last, "tokens grow")
			last = k.Token()
		}
		beliefs = append(beliefs, k)
	}
	s := &lossyNetwork{random: random, mended: &mended, bad: bad}
	messages := memClient(t, m).PSubscribe(t.Context(), "lossy:*")
	defer func() { _ = messages.Close() }()
	go s.relay(m, messages)
	for range 4 {
		l := intercepted(t, m, s.intercept, WithTTL(ttl), WithFencing())
		for range 2 {
			wg.Go(func() {
				for range 6 {
					var opts []Option
					if random(4) == 0 {
						opts = append(opts, WithoutRenewal())
					}
					ctx, cancel := context.WithCancel(t.Context())
					if random(3) == 0 { // one that gives up
						ctx, cancel = context.WithTimeout(t.Context(), time.Duration(random(3000))*time.Millisecond)
					}
					k, err := l.Acquire(ctx, "k", opts...)
					if err == nil {
						granted(k)
						for range random(4) {
							time.Sleep(time.Duration(random(300)) * time.Millisecond)
							check()
						}
						if random(8) > 0 {
							_ = k.Release()
						} // else it is left to its lease
					}
					cancel()
					time.Sleep(time.Duration(random(100)) * time.Millisecond)
				}
				served.Add(1)
			})
		}
	}
	stop, watched := make(chan struct{}), make(chan struct{})
	go func() {
		defer close(watched)
		for n := 0; ; n++ {
			select {
			case <-stop:
				return
			case <-time.After(time.Duration(1+random(20)) * time.Millisecond):
				check()
			}
			if n == 4000 {
				mended.Store(true)
			}
		}
	}()
	wg.Wait()
	close(stop)
	<-watched
	mended.Store(true)
	time.Sleep(ttl + 10*time.Second)
	check()
	require.Equal(t, []string{"{k}:fence"}, m.Keys())
	require.EqualValues(t, 8, served.Load())
}
