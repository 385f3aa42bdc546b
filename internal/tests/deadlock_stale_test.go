package tests

import (
	"context"
	"testing"
	"time"

	"github.com/alicebob/miniredis/v2"
	"github.com/stretchr/testify/require"

	. "github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/internal/faultproxy"
)

// These tests check that the record of a wait that is over hides no deadlock. Each is repeated, because random IDs decide
// which record a walk follows first.

const staleRounds = 8

// The wait times out during a blip of the network, so its record stays. The flow keeps its lock, and asks again.
func TestDeadlockAfterAWaitThatCouldNotRemoveItsRecord(t *testing.T) {
	for range staleRounds {
		networkBubble(t, func(t *testing.T, m *miniredis.Miniredis, n *network) {
			older, younger := newTestLocker(t, n.client(t), quiet()), memLocker(t, m, quiet())
			a := hold(t, older, "a")
			time.Sleep(time.Millisecond)
			b := hold(t, younger, "b")
			first := acquiring(a.Context(), older, "b", WithWait(2500*time.Millisecond))
			time.Sleep(2300 * time.Millisecond)
			blip := n.Inject(faultproxy.Rule{Match: faultproxy.Any(), Do: faultproxy.Cut()})
			time.Sleep(700 * time.Millisecond)
			blip.Remove()
			require.Error(t, (<-first).err)
			time.Sleep(5 * time.Second)

			ctx, cancel := context.WithCancel(a.Context())
			defer cancel()
			acquiring(ctx, older, "b")
			require.ErrorIs(t, acquire(b.Context(), younger, "a", WithWait(3*time.Second)).err, ErrDeadlock)
		})
	}
}

// Two readers of "a" wait for "b", and one is killed. The holder of "b" then waits for the other.
func TestDeadlockBesideAKilledReader(t *testing.T) {
	for _, killedIsYoungest := range []bool{false, true} {
		for range staleRounds {
			networkBubble(t, func(t *testing.T, m *miniredis.Miniredis, n *network) {
				ttl := WithTTL(time.Minute)
				dying, reader, writer := newTestLocker(t, n.client(t), quiet(), ttl), memLocker(t, m, quiet(), ttl), memLocker(t, m, quiet(), ttl)
				holdInTurn := func(l *Locker, key string, opts ...Option) *Lock {
					defer time.Sleep(time.Millisecond)
					return hold(t, l, key, opts...)
				}
				live := holdInTurn(reader, "a", Shared())
				var killed, b *Lock
				if killedIsYoungest {
					b, killed = holdInTurn(writer, "b"), holdInTurn(dying, "a", Shared())
				} else {
					killed, b = holdInTurn(dying, "a", Shared()), holdInTurn(writer, "b")
				}
				acquiring(live.Context(), reader, "b")
				time.Sleep(10 * time.Millisecond)
				acquiring(killed.Context(), dying, "b")
				time.Sleep(2200 * time.Millisecond)
				n.Inject(faultproxy.Rule{Match: faultproxy.Any(), Do: faultproxy.Hang()})
				time.Sleep(3 * time.Second)
				require.ErrorIs(t, acquire(b.Context(), writer, "a", WithWait(3*time.Second)).err, ErrDeadlock)
			})
		}
	}
}
