package otelholdfast_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.opentelemetry.io/otel/codes"
	sdktrace "go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/trace"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/internal/redistest"
	"github.com/holdfast-go/holdfast/store"
)

func TestSpansBelongToTheRequest(t *testing.T) {
	inBubble(t, func(t *testing.T, s service) {
		ctx, request := s.request()
		var work trace.SpanContext
		require.NoError(t, s.Do(ctx, "order:7", func(ctx context.Context) error {
			work = trace.SpanContextFromContext(ctx)
			time.Sleep(time.Second)
			return nil
		}))
		wait, hold := s.span("holdfast.wait order"), s.span("holdfast.hold order")
		for _, span := range []sdktrace.ReadOnlySpan{wait, hold} {
			require.Equal(t, request.SpanContext(), span.Parent())
			require.Equal(t, "order:7", attributeOf(span, "holdfast.key"))
			require.Equal(t, codes.Unset, span.Status().Code)
		}
		require.Equal(t, hold.SpanContext(), work, "the work is part of the hold")
		require.Equal(t, time.Second, hold.EndTime().Sub(hold.StartTime()))
	})
}

func TestLossIsAnError(t *testing.T) {
	inBubble(t, func(t *testing.T, s service) {
		err := s.Do(t.Context(), "order:7", func(ctx context.Context) error {
			s.server.Refuse(errors.New("LOADING"))
			<-ctx.Done()
			s.server.Answer()
			return ctx.Err()
		})
		require.ErrorIs(t, err, holdfast.ErrLost)
		synctest.Wait()
		hold := s.span("holdfast.hold order")
		require.Equal(t, codes.Error, hold.Status().Code)
		require.Equal(t, "expired", attributeOf(hold, "holdfast.reason"))
		require.Equal(t, "holdfast.renewal.failed", hold.Events()[0].Name)
	})
}

func TestWorkOfALeaderIsNotOneTrace(t *testing.T) {
	inBubble(t, func(t *testing.T, s service) {
		require.NoError(t, s.Lead(t.Context(), "scheduler", func(ctx context.Context) error {
			assert.False(t, trace.SpanContextFromContext(ctx).IsValid())
			return nil
		}))
		require.Equal(t, "released", attributeOf(s.span("holdfast.hold scheduler"), "holdfast.outcome"))
	})
}

func linksOf(span sdktrace.ReadOnlySpan) (ids []trace.SpanID) {
	for _, link := range span.Links() {
		ids = append(ids, link.SpanContext.SpanID())
	}
	return ids
}

func TestWaiterLinksToEachHolderBeforeIt(t *testing.T) {
	inBubble(t, func(t *testing.T, first service) {
		replicas := []service{first, newService(t, first.server), newService(t, first.server)}
		var wg sync.WaitGroup
		for _, s := range replicas {
			wg.Go(func() { // ends with its turn
				assert.NoError(t, s.Do(t.Context(), "order:7", func(context.Context) error {
					time.Sleep(8 * time.Second)
					return nil
				}, holdfast.WithInspect()))
			})
			synctest.Wait()
		}
		wg.Wait()
		var before []trace.SpanID
		for _, s := range replicas {
			require.Equal(t, before, linksOf(s.span("holdfast.wait order")))
			before = append(before, s.span("holdfast.hold order").SpanContext().SpanID())
		}
	})
}

// countingStore counts the inspections of a store.
type countingStore struct {
	store.Store
	store.CallChecker
	store.Inspector
	inspections atomic.Int64
}

func (s *countingStore) Inspect(ctx context.Context, key string) (store.LockState, error) {
	s.inspections.Add(1)
	return s.Inspector.Inspect(ctx, key)
}

func TestInspectionsAreBounded(t *testing.T) {
	inBubble(t, func(t *testing.T, s service) {
		counting := &countingStore{Store: s.Store(), CallChecker: s.Store().(store.CallChecker), Inspector: s.Store().(store.Inspector)}
		l, err := holdfast.NewWithStore(counting, s.option, holdfast.WithInspect())
		require.NoError(t, err)
		defer l.Close()
		var wg sync.WaitGroup
		for i := range 200 {
			key := fmt.Sprint("order:", i)
			s.hold(t.Context(), key)
			// Hundreds of timers that fire at one virtual instant can crash the race detector.
			wait := holdfast.WithWait(time.Second + time.Duration(i)*time.Millisecond)
			wg.Go(func() { _, _ = l.Acquire(t.Context(), key, wait) }) // ends with WithWait
		}
		time.Sleep(990 * time.Millisecond)
		require.EqualValues(t, 80, counting.inspections.Load())
		wg.Wait()
	})
}

func TestNoLinkToALockWithAnotherPrefix(t *testing.T) {
	inBubble(t, func(t *testing.T, s service) {
		s.hold(t.Context(), "order:7", holdfast.WithInspect())
		s.hold(t.Context(), "order:7", holdfast.WithPrefix("eu:"))
		_, err := s.Acquire(t.Context(), "order:7", holdfast.WithPrefix("eu:"), holdfast.WithInspect(), holdfast.WithWait(time.Second))
		require.ErrorIs(t, err, holdfast.ErrNotAcquired)
		require.Empty(t, linksOf(s.spans("holdfast.wait order")[2]))
	})
}

// The link crosses processes, for each kind of lock, with the permissions that the manual gives a service.
func TestLinkOnRedis(t *testing.T) {
	server := redistest.Start(t)
	for name, kind := range map[string][]holdfast.Option{"exclusive": nil, "shared": {holdfast.Shared()}, "limit": {holdfast.WithLimit(1)}} {
		t.Run(name, func(t *testing.T) {
			replica := func() service {
				m := newTelemetry(t)
				l, err := holdfast.New(serviceClient(t, server), m.option, holdfast.WithPrefix("lock:"),
					holdfast.WithLabels(map[string]string{"team": "shop"}))
				require.NoError(t, err)
				t.Cleanup(func() { _ = l.Close() })
				return service{telemetry: m, Locker: l}
			}
			holder, waiter, key := replica(), replica(), "order:"+name
			k := holder.hold(t.Context(), key, kind...)
			granted := make(chan error)
			go func() { granted <- waiter.Do(t.Context(), key, func(context.Context) error { return nil }) }() // ends with k
			redistest.Eventually(t, time.Minute, "the wait has a link", func() bool {
				started := waiter.recorder.Started()
				return len(started) > 0 && len(started[0].Links()) > 0
			})
			info, err := waiter.Inspect(t.Context(), key)
			require.NoError(t, err)
			require.Equal(t, "shop", info.Labels["team"])
			require.NoError(t, k.Release())
			require.NoError(t, <-granted)

			link, hold := waiter.span("holdfast.wait order").Links()[0].SpanContext, holder.span("holdfast.hold order").SpanContext()
			require.Equal(t, hold.WithRemote(true), link)
		})
	}
}

// serviceClient returns a client of the user that the manual sets up for a service.
func serviceClient(t *testing.T, server *redistest.Server) *redis.Client {
	pages, err := filepath.Glob("../../docs/*.md")
	require.NoError(t, err)
	var line []byte
	for _, page := range pages {
		text, err := os.ReadFile(page)
		require.NoError(t, err)
		line = append(line, regexp.MustCompile(`(?m)^ACL SETUSER locks .*$`).Find(text)...)
	}
	var command []any
	for word := range strings.FieldsSeq(string(line)) {
		command = append(command, word)
	}
	require.NotEmpty(t, command)
	require.NoError(t, server.Admin().Do(t.Context(), command...).Err())
	return server.Client(func(o *redis.Options) { o.Username, o.Password = "locks", "password" })
}
