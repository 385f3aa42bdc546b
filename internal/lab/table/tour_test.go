package table

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/internal/redistest"
)

// The clients share the servers of a topology, each under its own prefix.
func TestTour(t *testing.T) {
	redistest.Long(t)
	t.Parallel()
	for _, top := range anyTopology {
		for suffix, secure := range map[string]bool{"": false, "+TLS": true} {
			t.Run(string(top)+suffix, func(t *testing.T) {
				t.Parallel()
				opts := []redistest.Option{redistest.WithConfig("maxmemory", "1gb", "maxmemory-policy", "allkeys-lru")}
				if secure {
					opts = append(opts, redistest.WithTLS(t))
				}
				to, primaries := start(t, top, 2, opts...)
				for _, c := range clientsThat(support(top)) {
					t.Run(c.Name, func(t *testing.T) {
						// On a busy machine, Redis may get time for only 30 handshakes a second. The Lockers of all clients
						// together retry more often than that, and Redis serves nobody while connections wait to be accepted.
						if !secure {
							t.Parallel()
						}
						prefix := holdfast.WithPrefix(c.Name + ":")
						a, b := newLocker(t, open(t, c, to), prefix), newLocker(t, open(t, c, to), prefix)
						tourQueue(t, a, b)
						tourGroups(t, a, b)
						tourJobs(t, a, b)
						tourLeader(t, a, b)
						tourDiagnose(t, a, primaries)
					})
				}
			})
		}
	}
}

func tourQueue(t *testing.T, a, b *holdfast.Locker) {
	const key = "order \x00\r\n\xff" // no client may take it for text
	first := hold(t, a, key, holdfast.WithFencing(), holdfast.WithLabels(map[string]string{"job": "tour"}))
	require.NoError(t, first.Extend(t.Context(), 5*time.Minute))
	_, err := b.TryAcquire(t.Context(), key)
	require.ErrorIs(t, err, holdfast.ErrNotAcquired)

	var second *holdfast.Lock
	granted := make(chan error, 1)
	go func() {
		var err error
		second, err = b.Acquire(t.Context(), key, holdfast.WithFencing())
		granted <- err
	}()
	eventually(t, "Inspect shows the holder and the waiter", func() bool {
		info, err := b.Inspect(t.Context(), key)
		return err == nil && len(info.Waiters) == 1 && info.Token == first.Token() && info.Labels["job"] == "tour"
	})
	require.NoError(t, first.Release())
	require.NoError(t, <-granted)
	require.Greater(t, second.Token(), first.Token())

	require.NoError(t, a.Break(t.Context(), key, second.Owner()))
	eventually(t, "the holder is notified of the break", func() bool { return second.Err() != nil })
	require.ErrorIs(t, second.Release(), holdfast.ErrLost)
	info, err := a.Inspect(t.Context(), key)
	require.NoError(t, err)
	require.True(t, info.Free())
}

func tourGroups(t *testing.T, a, b *holdfast.Locker) {
	hold(t, a, "readers", holdfast.Shared())
	hold(t, b, "readers", holdfast.Shared())
	require.NotEqual(t, hold(t, a, "places", holdfast.WithLimit(2)).Slot(), hold(t, b, "places", holdfast.WithLimit(2)).Slot())
	info, err := b.Inspect(t.Context(), "readers")
	require.NoError(t, err)
	require.Len(t, info.Holders, 2)

	several, err := a.AcquireAll(t.Context(), []string{"w", "x", "y", "z"})
	require.NoError(t, err)
	keys, err := listed(t, b)
	require.NoError(t, err)
	require.Equal(t, []string{"places", "readers", "w", "x", "y", "z"}, keys)
	survey, err := b.Survey()
	require.NoError(t, err)
	eventually(t, "a survey finds the locks", func() bool {
		locks, err := survey.Locks(t.Context())
		return err == nil && len(locks) == len(keys)
	})
	require.NoError(t, several.Release())
}

func tourJobs(t *testing.T, a, b *holdfast.Locker) {
	planned := time.Now().Truncate(time.Second)
	require.NoError(t, a.Do(t.Context(), "job", noWork, holdfast.ForTick(planned)))
	require.ErrorIs(t, b.Do(t.Context(), "job", noWork, holdfast.ForTick(planned)), holdfast.ErrTickSkipped)
	jobs, err := b.Jobs(t.Context())
	require.NoError(t, err)
	require.Len(t, jobs, 1)
	require.WithinDuration(t, planned, jobs[0].LastTick, 0)
}

func tourLeader(t *testing.T, a, b *holdfast.Locker) {
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	ended := make(chan error, 1)
	go func() {
		ended <- a.Lead(ctx, "leader", func(ctx context.Context) error {
			<-ctx.Done()
			return nil
		}, holdfast.WithAnnounce("here"))
	}()
	defer func() {
		cancel()
		<-ended //nolint:errcheck // This only waits for the end.
	}()
	for leader, err := range b.Leaders(ctx, "leader") {
		if err == nil && leader.Announcement == "here" {
			return
		}
	}
	t.Fatal("Leaders has not shown the leader")
}

func tourDiagnose(t *testing.T, l *holdfast.Locker, primaries []*redistest.Server) {
	succeeds(t, func() error { // Diagnose gives up on a slow server
		diagnosis, err := l.Diagnose(t.Context())
		if err != nil {
			return err
		}
		for _, primary := range primaries {
			found := slices.ContainsFunc(diagnosis.Findings, func(f holdfast.Finding) bool {
				return f.Server == primary.Addr() && f.Level != holdfast.DiagnosisOK && strings.Contains(f.Text, "allkeys-lru")
			})
			if !found {
				return fmt.Errorf("no finding names allkeys-lru and %s: %+v", primary.Addr(), diagnosis.Findings)
			}
		}
		return nil
	})
}
