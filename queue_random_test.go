package holdfast

import (
	"context"
	"encoding"
	"errors"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/alicebob/miniredis/v2"
	"github.com/redis/go-redis/v9"

	"github.com/holdfast-go/holdfast/internal/bound"
)

// lossyNetwork delays, loses and repeats
// requests, answers and messages, until it is mended.
type lossyNetwork struct {
	*dice
	bad     int  // one in so many goes wrong
	longest int  // delay, in milliseconds
	copies  bool // whether a request may run after it has failed
	mended  atomic.Bool
}

// send passes one request on.
func (s *lossyNetwork) send(fn func() error) error {
	if s.mended.Load() {
		return fn()
	}
	pause := func() {
		time.Sleep(s.millis(20))
		if s.oneIn(s.bad) {
			time.Sleep(s.millis(s.longest))
		}
	}
	pause()
	if s.oneIn(s.bad) {
		return errors.New("connection reset")
	}
	if s.copies && s.oneIn(2*s.bad) { // a copy that runs late
		time.AfterFunc(s.millis(1500), func() { _ = fn() })
		return errors.New("i/o timeout")
	}
	err := fn()
	pause()
	if s.oneIn(s.bad) {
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
		for range []int{0, 1, 1, 1, 2}[s.intN(5)] {
			time.AfterFunc(s.millis([]int{20, 4000}[s.intN(2)]), publish)
		}
	}
}

// Random schedules with delay, loss, repetition, reordering, late execution and
// clients that give up: no belief outlives the key, tokens grow from grant to grant,
// everybody is served once the network is mended, and nothing is left behind.
func TestQueueAtRandom(t *testing.T) {
	for r := range randomRounds(t, rounds(8)) {
		bubble(t, func(t *testing.T, m *miniredis.Miniredis) { queueAtRandom(t, m, r) })
	}
}

func queueAtRandom(t *testing.T, m *miniredis.Miniredis, r *dice) {
	ttl := []time.Duration{400 * time.Millisecond, 2 * time.Second, 5 * time.Second}[r.intN(3)]
	lossy := &lossyNetwork{dice: r, bad: []int{3, 6, 20}[r.intN(3)], longest: 3000, copies: true}
	messages := memClient(t, m).PSubscribe(t.Context(), "lossy:*")
	defer func() { _ = messages.Close() }()
	go lossy.relay(m, messages)
	all := &handles{t: t, m: m, tampered: map[*Lock]time.Time{}}
	compete := func(l *Locker) {
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		if r.oneIn(3) { // one that gives up
			ctx, cancel = context.WithTimeout(ctx, r.millis(3000))
			defer cancel()
		}
		k, err := l.Acquire(ctx, "k", r.someOf(WithoutRenewal())...)
		if err != nil {
			return
		}
		all.add(k, 0)
		for range r.intN(4) {
			time.Sleep(r.millis(300))
			all.check()
		}
		if !r.oneIn(8) {
			_ = k.Release()
		} // else it is left to its lease
	}
	var lockers []*Locker
	for range 4 {
		lockers = append(lockers, intercepted(t, m, lossy.intercept, WithTTL(ttl), WithFencing()))
	}
	stop := all.watch(r, func(n int) { lossy.mended.Store(n >= 4000) })
	together(2*len(lockers), func(i int) {
		for range 6 {
			compete(lockers[i/2])
			time.Sleep(r.millis(100))
		}
	})
	stop()
	lossy.mended.Store(true)
	time.Sleep(ttl)
	cleanedUp(t, m, "{k}:fence")
	all.check()
}
