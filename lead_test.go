package holdfast

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/alicebob/miniredis/v2"
	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast/fencing"
)

// campaign lets l stand for election until the function that it returns is called, and sends name whenever it leads.
func campaign(t *testing.T, l *Locker, name int, leads chan<- int) (stop func()) {
	ctx, cancel := context.WithCancel(t.Context())
	go func() { // ends with ctx
		_ = l.Lead(ctx, "k", func(ctx context.Context) error { leads <- name; <-ctx.Done(); return nil }, WithAnnounce(fmt.Sprint(name)))
	}()
	return cancel
}

// Followers send next to nothing, take over at once from a leader that ends, and from a dead one when its
// lease has ended.
func TestFollowers(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		const pods = 20
		n, leads := newNetwork(t, m), make(chan int, pods)
		var conns [pods]*redis.Client
		var stops [pods]func()
		for i := range pods {
			conns[i] = n.client(t)
			stops[i] = campaign(t, newTestLocker(t, conns[i], WithTTL(15*time.Second)), i, leads)
		}
		first := <-leads
		time.Sleep(20 * time.Second)
		n.ResetLog()
		time.Sleep(time.Minute)
		require.Less(t, len(n.Commands()), 60*3, "only the leader sends anything")
		require.Empty(t, leads)

		start := time.Now()
		stops[first]()
		second := <-leads
		require.Less(t, time.Since(start), slack)

		time.Sleep(22 * time.Second)
		require.NoError(t, conns[second].Close())
		end := time.Now().Add(m.TTL("k"))
		<-leads
		require.WithinRange(t, time.Now(), end, end.Add(slack))
	})
}

func TestWhatEndsALead(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		l := memLocker(t, m, WithMaxHold(time.Minute))
		var began []time.Time
		var terms []fencing.Token
		require.NoError(t, l.Lead(t.Context(), "k", func(ctx context.Context) error {
			term, _ := fencing.FromContext(ctx)
			switch began, terms = append(began, time.Now()), append(terms, term); len(began) {
			case 1, 2, 3:
				return errDead
			case 4:
				return fmt.Errorf("tired: %w", ErrStepDown)
			case 5: // nil after a loss does not end it
				m.Del("k")
				<-ctx.Done()
			default:
				time.Sleep(defaultMaxHold + time.Minute)
				assert.NoError(t, ctx.Err())
			}
			return nil
		}))
		require.Len(t, terms, 6)
		require.IsIncreasing(t, terms)
		require.Greater(t, began[3].Sub(began[2]), began[1].Sub(began[0]))
		require.False(t, m.Exists("k"))

		idle := func(ctx context.Context) error { <-ctx.Done(); return nil }
		require.ErrorIs(t, l.Lead(timeoutAfter(t, time.Second), "k", idle), context.DeadlineExceeded)
		require.ErrorIs(t, l.Lead(t.Context(), "k", idle, Shared()), ErrInvalid)
		time.AfterFunc(time.Second, func() { _ = l.Close() })
		require.ErrorIs(t, l.Lead(t.Context(), "k", idle), ErrClosed)
	})
}

// A function that is slow to stop after a loss keeps the other candidates of its Locker waiting.
func TestNeverTwoLeadersInAProcess(t *testing.T) {
	fakeBubble(t, func(t *testing.T, s *fakeStore) {
		l := fakeLocker(t, s)
		var running, terms atomic.Int32
		together(2, func(int) {
			assert.NoError(t, l.Lead(t.Context(), "k", func(context.Context) error {
				assert.EqualValues(t, 1, running.Add(1))
				defer running.Add(-1)
				if terms.Add(1) == 1 {
					s.server.set("k", "", 0)
					time.Sleep(time.Minute)
				}
				return nil
			}))
		})
		require.EqualValues(t, 3, terms.Load())
		_, err := l.Leader(t.Context(), "k")
		require.ErrorIs(t, err, ErrInvalid)
	})
}

func TestLeadersYieldsEachChange(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		leads, start := make(chan int, 2), time.Now()
		for i := range 2 {
			l := memLocker(t, m)
			time.AfterFunc(time.Duration(2*i+1)*time.Minute, func() { time.AfterFunc(time.Minute, campaign(t, l, i, leads)) })
		}
		ctx := timeoutAfter(t, 5*time.Minute)
		var seen []string
		for leader, err := range memLocker(t, m).Leaders(ctx, "k") {
			require.Equal(t, leader == Leader{}, errors.Is(err, ErrNotHeld))
			seen = append(seen, fmt.Sprint(time.Since(start).Round(100*time.Millisecond), " ", leader.Announcement))
		}
		require.Equal(t, []string{"0s ", "1m0s 0", "2m0s ", "3m0s 1", "4m0s "}, seen)
	})
}

func TestLeadInsideItself(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		l := memLocker(t, m)
		require.NoError(t, l.Lead(t.Context(), "k", func(ctx context.Context) error {
			ctx, cancel := context.WithTimeout(ctx, time.Minute)
			defer cancel()
			assert.NoError(t, l.Lead(ctx, "other", noWork))
			assert.ErrorIs(t, l.Lead(ctx, "k", noWork), ErrDeadlock)
			return nil
		}))
	})
}

func TestTermOfAHolderThatDoesNotLead(t *testing.T) {
	for name, c := range map[string]struct {
		opts    []Option
		hasTerm bool
	}{
		"plain":                    {nil, false},
		"with labels":              {[]Option{WithInspect()}, false},
		"with another source":      {[]Option{WithInspect(), WithFencing(&counting{})}, false},
		"with labels, then tokens": {[]Option{WithInspect(), WithFencing()}, true},
		"with tokens, then labels": {[]Option{WithFencing(), WithInspect()}, true},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
				l := memLocker(t, m)
				require.NoError(t, l.Lead(t.Context(), "k", noWork))
				k := hold(t, l, "k", c.opts...)
				time.Sleep(slack)
				var want fencing.Token
				if c.hasTerm {
					want = k.Token()
				}
				got, err := l.Leader(t.Context(), "k")
				require.NoError(t, err)
				require.Equal(t, want, got.Term)
			})
		})
	}
}

func TestLeaderCannotShare(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		l := memLocker(t, m)
		require.NoError(t, l.Lead(t.Context(), "k", func(ctx context.Context) error {
			assert.ErrorIs(t, LockFrom(ctx).Share(ctx), ErrInvalid)
			leader, err := l.Leader(ctx, "k")
			assert.NoError(t, err)
			assert.True(t, leader.Self)
			return nil
		}))
	})
}
