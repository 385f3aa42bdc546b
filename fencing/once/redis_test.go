package once_test

import (
	"context"
	"errors"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast/fencing/once"
	"github.com/holdfast-go/holdfast/internal/faulttest"
	"github.com/holdfast-go/holdfast/internal/redistest"
)

func TestFaults(t *testing.T) {
	t.Parallel()
	s := redistest.Start(t)
	server, tapped := faulttest.Redis(s)
	first, err := once.NewRedis(tapped)
	require.NoError(t, err)
	faulttest.Once{Server: server, First: first, Second: newStore(t, s)}.Run(t)
}

// A full server stores nothing lasting for a call that it refuses. What has begun can still end in every way.
func TestFullServer(t *testing.T) {
	t.Parallel()
	s, ctx := redistest.Start(t), t.Context()
	r := newRunner(t, newStore(t, s))
	setLimit := func(bytes string) { require.NoError(t, s.Admin().ConfigSet(ctx, "maxmemory", bytes).Err()) }
	fillAndFail := func(err error) func(context.Context) ([]byte, error) {
		setLimit("0")
		return func(context.Context) ([]byte, error) { setLimit("1"); return nil, err }
	}

	r.fails("not done", fillAndFail(once.NotDone(nil)), once.ErrNotDone)
	r.fails("not done", notCalled, once.ErrNotDone)
	r.fails("unknown", fillAndFail(errors.New("reset")), once.ErrUnknown)
	r.fails("unknown", notCalled, once.ErrUnknown)
	require.NoError(t, r.Resolve(ctx, "unknown", []byte("found")))
	r.returns("unknown", notCalled, "found")
	require.NoError(t, r.Forget(ctx, "unknown"))

	_, err := r.Run(ctx, "new", notCalled)
	require.ErrorIs(t, err, once.ErrNotDone)
	require.ErrorContains(t, err, "OOM")
	require.Positive(t, s.Admin().PTTL(ctx, "once:new").Val())
}

// A server that refuses to store a result keeps the record as it was, so that the operation does not run again.
func TestRefusedWriteKeepsTheRecord(t *testing.T) {
	t.Parallel()
	s, ctx := redistest.Start(t), t.Context()
	store := newStore(t, s)
	_, err := store.Begin(ctx, "id", "first")
	require.NoError(t, err)
	claim := s.Admin().HGetAll(ctx, "once:id").Val()
	require.NotEmpty(t, claim)

	require.NoError(t, s.Admin().Do(ctx, "ACL", "SETUSER", "default", "-hset").Err())
	for name, write := range map[string]func() error{
		"End":     func() error { return store.End(ctx, "id", "first", once.Done, []byte("result")) },
		"Resolve": func() error { return store.Resolve(ctx, "id", []byte("result")) },
	} {
		require.Error(t, write(), name)
		require.Equal(t, claim, s.Admin().HGetAll(ctx, "once:id").Val(), name)
		require.EqualValues(t, -1, s.Admin().PTTL(ctx, "once:id").Val(), "%s has made the claim expire", name)
	}
}

// lastRun notes the run of the last Begin.
type lastRun struct {
	once.Store
	run string
}

func (s *lastRun) Begin(ctx context.Context, id, run string) (once.Record, error) {
	s.run = run
	return s.Store.Begin(ctx, id, run)
}

// A full server refuses the second copy of a claim, and the first arrives when there is room again.
func TestLateClaimAfterOOM(t *testing.T) {
	t.Parallel()
	s, ctx := redistest.Start(t), t.Context()
	store := &lastRun{Store: newStore(t, s)}
	r := newRunner(t, store)
	require.NoError(t, s.Admin().ConfigSet(ctx, "maxmemory", "1").Err())
	r.fails("id", notCalled, once.ErrNotDone)
	require.NoError(t, s.Admin().ConfigSet(ctx, "maxmemory", "0").Err())
	_, err := store.Store.Begin(ctx, "id", store.run)
	require.NoError(t, err)
	record, err := store.Store.Begin(ctx, "id", "next")
	require.NoError(t, err)
	require.Equal(t, "next", record.Run)
}
