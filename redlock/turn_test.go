package redlock

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/internal/faultproxy"
)

// The tests in this file run on virtual time.

// A waiter's turn comes, and the request that it then has to make fails. Meanwhile its votes are removed, and somebody else
// takes the lock.
func TestWaiterBelievesNoEarlierTurn(t *testing.T) {
	for name, wait := range map[string]func(ctx context.Context, l *holdfast.Locker, fn func(context.Context) error) error{
		"a lock without renewal": func(ctx context.Context, l *holdfast.Locker, fn func(context.Context) error) error {
			return l.Do(ctx, "k", fn, holdfast.WithoutRenewal(), holdfast.WithWait(patience))
		},
		"a place": func(ctx context.Context, l *holdfast.Locker, fn func(context.Context) error) error {
			return l.Do(ctx, "k", fn, holdfast.WithLimit(1), holdfast.WithWait(patience))
		},
		"a leader": func(ctx context.Context, l *holdfast.Locker, fn func(context.Context) error) error {
			return l.Lead(ctx, "k", fn, holdfast.WithAnnounce("here"))
		},
	} {
		virtualCase(t, name, 3, func(t *testing.T, x *fleet) {
			l := x.warm(x.locker())
			first := x.hold(x.direct(), "k")
			done := inBackground(func() error { return wait(t.Context(), l, succeed) })
			time.Sleep(time.Second)

			refusals := x.proxies.always(faultproxy.Command("EVALSHA"), faultproxy.Refuse("LOADING Redis is loading the dataset in memory"))
			require.NoError(t, first.Release())
			refusals.await(t)
			x.foreignLockOn(0, 1, 2)
			refusals.lift()
			time.Sleep(3 * time.Second)
			require.Empty(t, done, "it has run beside the other holder")

			x.foreignLockOn()
			require.NoError(t, <-done)
		})
	}
}
