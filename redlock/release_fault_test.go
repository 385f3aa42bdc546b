package redlock

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/internal/faultproxy"
	"github.com/holdfast-go/holdfast/internal/redistest"
)

// What gives a lock up is sent again also after a refusal that waiting does not
// usually heal; no key is left for its whole TTL.
func TestGivingUpRefusedOnce(t *testing.T) {
	t.Parallel()
	virtual(t, 3, func(t *testing.T, x *fleet) {
		l := x.locker(lasting()...)
		x.warm(l)
		for _, text := range []string{"MISCONF Errors writing to the AOF file", "NOPERM for now", "ERR restarting", "BUSY x", "NOAUTH Authentication required."} {
			refuse := faultproxy.Rule{Match: giving("k"), Times: 1, Do: faultproxy.Refuse(text)}
			x.theirs(0, 1)
			h := x.proxies[2].Inject(refuse)
			_, err := l.TryAcquire(t.Context(), "k")
			require.ErrorIs(t, err, holdfast.ErrNotAcquired)
			require.NoError(t, h.WaitTimeout(patience), text)
			redistest.Eventually(t, patience, "the failed attempt has left nothing: "+text, func() bool {
				return x.servers[2].Admin().Exists(t.Context(), "k").Val() == 0
			})
			for _, s := range x.servers[:2] {
				require.NoError(t, s.Admin().Del(t.Context(), "k").Err())
			}
			k := acquire(t, l, "k")
			x.everywhere(k)
			h = x.proxies[2].Inject(refuse)
			require.NoError(t, k.Release())
			require.NoError(t, h.WaitTimeout(patience), text)
			x.clean(patience)
		}
	})
}

// Of a Release that nobody answers the error says what each server did, though its last try
// was short. No context error of ours is in it.
func TestReleaseSaysWhatEachDid(t *testing.T) {
	t.Parallel()
	virtual(t, 3, func(t *testing.T, x *fleet) {
		l := x.locker(WithDurableInstances(), holdfast.WithTTL(time.Second))
		for range 3 {
			k := acquire(t, l, "k")
			for _, p := range x.proxies[:2] {
				p.Hang()
			}
			err := k.Release()
			for _, p := range x.proxies[:2] {
				p.Heal()
			}
			require.ErrorIs(t, err, holdfast.ErrUnavailable)
			var quorum *QuorumError
			require.True(t, errors.As(err, &quorum), err)
			for _, n := range quorum.Nodes {
				require.NotErrorIs(t, n.Err, context.DeadlineExceeded)
				require.NotContains(t, n.Error(), "context")
			}
			x.clean(patience)
		}
	})
}

// A release without an answer that has run is known as the lock's own end, also when all else that was known of
// the lock is forgotten: who has the lock since has not taken it away.
func TestReleaseAgainAfterOthers(t *testing.T) {
	t.Parallel()
	virtual(t, 3, func(t *testing.T, x *fleet) {
		l, s := x.stored(func(*redis.Options) {}, lasting()...)
		x.warm(l)
		k := acquire(t, l, "k")
		x.everywhere(k)
		lost := inject(x.proxies[1:], faultproxy.Rule{Match: giving("k"), Times: 1, Do: faultproxy.DropReplyAndClose()})
		lease := holdfast.Lease{Key: "k", Owner: k.Owner(), TTL: 30 * time.Second}
		require.ErrorAs(t, s.Release(t.Context(), lease), new(*QuorumError))
		await(t, lost)
		next := acquire(t, x.direct(lasting()...), "k")
		redistest.Eventually(t, patience, "it is forgotten", func() bool {
			s.mu.Lock()
			defer s.mu.Unlock()
			return s.holds[holdKey{"k", k.Owner()}] == nil
		})
		var end *holdfast.LostError
		require.ErrorAs(t, s.Release(t.Context(), lease), &end)
		require.Equal(t, holdfast.LostGone, end.Reason)
		require.NoError(t, next.Err())
		require.NoError(t, next.Release())
	})
}

// A release that a majority did not answer, or refused, is an error that says
// so; a later one, or the background, deletes the key. From the first on nothing is
// renewed, although what is left would be seen to rise.
func TestReleaseWithoutMajority(t *testing.T) {
	t.Parallel()
	for name, fault := range map[string]func(x *fleet, i int) (heal func()){
		"hanging": troubles["hanging"], "cut": troubles["cut"],
		"refusing": func(x *fleet, i int) func() {
			return x.proxies[i].Inject(faultproxy.Rule{Match: faultproxy.Script(), Do: faultproxy.Refuse("MISCONF no disk")}).Remove
		},
	} {
		virtual(t, 5, func(t *testing.T, x *fleet) {
			l := x.locker(fleeting(holdfast.WithTTL(600*time.Millisecond), holdfast.WithRenewEvery(50*time.Millisecond))...)
			k := acquire(t, l, "k")
			x.everywhere(k)
			renewed(t, 1, k)
			var heals []func()
			for i := range 3 {
				heals = append(heals, fault(x, i))
			}
			start := time.Now()
			err := k.Release()
			require.Less(t, time.Since(start), time.Second)
			require.ErrorIs(t, err, holdfast.ErrUnavailable, name)
			require.NotErrorIs(t, err, holdfast.ErrNotHeld)
			if name == "refusing" {
				require.ErrorContains(t, err, "MISCONF")
			}
			require.ErrorIs(t, context.Cause(k.Context()), holdfast.ErrReleased)
			before := x.lefts("k")
			for range 20 {
				now := x.lefts("k")
				for i := range now {
					require.LessOrEqual(t, now[i], max(before[i], 0))
				}
				before = now
				time.Sleep(5 * time.Millisecond)
			}
			for _, heal := range heals {
				heal()
			}
			err = k.Release()
			require.True(t, err == nil || errors.Is(err, holdfast.ErrLost), err) // the lease may have ended meanwhile
			require.ErrorIs(t, k.Release(), holdfast.ErrNotHeld)
			x.clean(patience)
		})
	}
}
