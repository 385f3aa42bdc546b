package zookeeper

import (
	"errors"
	"math"
	"math/rand/v2"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-zookeeper/zk"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast/store/clock"
)

// ensemble is a model of what the leader knows of one session, whose client talks to another member.
type ensemble struct {
	tick, timeout time.Duration

	mu     sync.Mutex
	fresh  bool          // the member has heard of the session since it last told the leader
	heard  clock.Instant // when the leader has heard of it
	ended  bool          // the session has
	cutOff bool          // the member is
}

// lead asks the member twice a tick whom it has heard, and ends the session.
func (e *ensemble) lead(done <-chan struct{}) {
	for {
		select {
		case <-done:
			return
		case <-time.After(e.tick / 2):
		}
		e.mu.Lock()
		if e.fresh && !e.cutOff && !e.ended {
			e.heard, e.fresh = clock.Now(), false
		}
		e.ended = e.ended || clock.Now() >= e.heard.Add(e.timeout)
		e.mu.Unlock()
	}
}

// request is what happens to one: the member answers reads by itself.
func (e *ensemble) request(write bool) func(*zk.Conn) error {
	return func(*zk.Conn) error {
		time.Sleep(rand.N(e.tick / 20))
		defer time.Sleep(rand.N(e.tick / 20))
		e.mu.Lock()
		defer e.mu.Unlock()
		e.fresh = true
		if write && (e.cutOff || e.ended || clock.Now() >= e.heard.Add(e.timeout)) {
			return errors.New("refused")
		}
		return nil
	}
}

// However the client pauses, and whenever its member is cut off: what it believes of its session
// is never more than the leader grants.
func TestSessionIsNotOverrated(t *testing.T) {
	proved, late := 0, 0
	for range 300 {
		synctest.Test(t, func(t *testing.T) {
			e := &ensemble{tick: 2 * time.Second, timeout: 4*time.Second + rand.N(36*time.Second), heard: clock.Now()}
			l := newLink()
			l.tick, l.drift = e.tick, func(time.Duration) time.Duration { return 0 }
			c := &connection{link: l, dialed: clock.Now(), session: 1, timeout: e.timeout, gone: make(chan struct{})}
			l.expired = func() {}
			l.greeted(c)
			done := make(chan struct{})
			defer close(done)
			go e.lead(done) // ended by done
			cut := time.AfterFunc(rand.N(3*e.timeout), func() {
				e.mu.Lock()
				defer e.mu.Unlock()
				e.cutOff = true
			})
			defer cut.Stop()
			for range 100 {
				time.Sleep(rand.N(e.timeout / heartbeats))
				if rand.N(20) == 0 {
					time.Sleep(rand.N(e.timeout)) // a pause of the process
				}
				write := rand.N(3) == 0
				end := clock.Now().Add(l.maxTTL(c.timeout))
				err := c.send(write, e.request(write))
				if write && err == nil {
					start := clock.Now()
					err = c.proveAlive(t.Context(), end, e.request(true))
					if clock.Now() > start {
						late++
					}
				}
				if err != nil {
					break
				}
				if write {
					proved++
					e.mu.Lock()
					require.LessOrEqual(t, end, e.heard.Add(e.timeout))
					e.mu.Unlock()
				}
			}
		})
	}
	require.Greater(t, proved, 1000)
	require.NotZero(t, late)
}

// The server may have heard a request as soon as it was sent, so a slow reply proves no longer life of the session.
func TestSessionCountsFromBeforeEachRequest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const timeout, delay = 40 * time.Second, 2 * defaultTick
		slowReply := func(*zk.Conn) error {
			time.Sleep(delay)
			return nil
		}
		l := newLink()
		l.tick, l.drift = defaultTick, func(time.Duration) time.Duration { return 0 }
		c := &connection{link: l, dialed: clock.Now(), session: 1, timeout: timeout, gone: make(chan struct{})}
		time.Sleep(delay)
		l.greeted(c)

		firstSent := clock.Now()
		require.NoError(t, c.send(true, slowReply))
		require.Equal(t, timeout, l.aliveUntil.Sub(c.dialed), "the first write confirms the greeting")
		require.NoError(t, c.send(true, slowReply))
		require.Equal(t, timeout, l.aliveUntil.Sub(c.dialed), "the second write was sent too soon to confirm the first")
		require.NoError(t, c.send(true, slowReply))
		require.Equal(t, timeout, l.aliveUntil.Sub(firstSent), "the third write confirms the first")
	})
}

// The usual lease fits into the longest session that an ensemble grants by itself, and what is asked
// for carries what it is asked for.
func TestTimeouts(t *testing.T) {
	l := newLink()
	l.tick = defaultTick
	for _, share := range []float64{0.01, 0, 0.1, 0.49} {
		l.drift = func(d time.Duration) time.Duration { return time.Duration(share*float64(d)) + 2*time.Millisecond }
		for _, ttl := range []time.Duration{10 * time.Millisecond, time.Second, 30 * time.Second, maxSession} {
			timeout := l.timeoutFor(ttl)
			require.GreaterOrEqual(t, l.maxTTL(timeout), ttl)
			require.Less(t, timeout.Milliseconds(), int64(math.MaxInt32), "as the protocol has it")
			if share == 0.01 && ttl == 30*time.Second {
				require.LessOrEqual(t, timeout, 20*defaultTick)
			}
		}
	}
}
