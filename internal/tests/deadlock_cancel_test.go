package tests

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/alicebob/miniredis/v2"
	"github.com/stretchr/testify/require"

	. "github.com/holdfast-go/holdfast"
)

// Do keeps its lock until the function returns, so that lock can be part of a deadlock after the caller has hung up.
func TestDeadlockAfterTheCallerHasHungUp(t *testing.T) {
	for name, inner := range map[string]func(ctx context.Context, l *Locker, hangUp func()) error{
		"a clean-up": func(ctx context.Context, l *Locker, hangUp func()) error {
			hangUp()
			return l.Do(context.WithoutCancel(ctx), "stock", noWork)
		},
		"the option WithoutCancel": func(ctx context.Context, l *Locker, hangUp func()) error {
			return l.Do(ctx, "order", func(ctx context.Context) error {
				hangUp()
				return l.Do(ctx, "stock", noWork)
			}, WithoutCancel())
		},
		"during the wait": func(ctx context.Context, l *Locker, hangUp func()) error {
			time.AfterFunc(3*deadlockAfter, hangUp)
			return l.Do(context.WithoutCancel(ctx), "stock", noWork)
		},
	} {
		for victim, age := range map[string]time.Duration{"stock": time.Millisecond, "cart": -time.Millisecond} {
			t.Run(name+"/the holder of "+victim+" yields", func(t *testing.T) {
				bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
					l := memLocker(t, m, WithDeadlockAfter(deadlockAfter), WithWait(time.Minute), WithCancelDelay(0))
					request, hangUp := context.WithCancel(t.Context())
					defer hangUp()
					flow := func(ctx context.Context, key string, delay time.Duration, fn func(context.Context) error) <-chan error {
						return inBackground(func() error {
							time.Sleep(delay)
							return l.Do(ctx, key, func(ctx context.Context) error {
								time.Sleep(time.Second)
								return fn(ctx)
							})
						})
					}
					results := map[string]<-chan error{
						"cart":  flow(request, "cart", -age, func(ctx context.Context) error { return inner(ctx, l, hangUp) }),
						"stock": flow(t.Context(), "stock", age, func(ctx context.Context) error { return l.Do(ctx, "cart", noWork) }),
					}
					errs := map[string]error{"cart": <-results["cart"], "stock": <-results["stock"]}
					for key, err := range errs {
						require.Equal(t, key == victim, errors.Is(err, ErrDeadlock), "%s: %v", key, err)
					}
				})
			})
		}
	}
}

// A lock of Acquire is renewed although its context was canceled, so a wait for it does not end by itself.
func TestDeadlockThroughACanceledLock(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		l := memLocker(t, m, WithDeadlockAfter(deadlockAfter))
		request, hangUp := context.WithCancel(t.Context())
		cart := holdIn(t, request, l, "cart", WithCancelDelay(0))
		time.Sleep(time.Millisecond) // The younger flow yields.
		stock := hold(t, l, "stock")
		cleanUp := acquiring(context.WithoutCancel(cart.Context()), l, "stock")
		time.Sleep(time.Millisecond)
		hangUp()
		acquire(stock.Context(), l, "cart").fails(t, ErrDeadlock)
		releaseHeld(t, stock)
		granted(t, cleanUp, time.Second)
	})
}
