package tests

import (
	"bytes"
	"context"
	"errors"
	"testing"
	"time"
	"unsafe"

	"github.com/alicebob/miniredis/v2"
	"github.com/stretchr/testify/require"

	. "github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/fencing"
	atmostonce "github.com/holdfast-go/holdfast/fencing/once"
	"github.com/holdfast-go/holdfast/fencing/redisfence"
)

// reusedRequest lends strings as Fiber and fasthttp do: their bytes are overwritten when the request ends.
type reusedRequest struct {
	buffers [][]byte
	locker  *Locker
	server  *miniredis.Miniredis
}

func (r *reusedRequest) param(text string) string {
	buffer := []byte(text)
	r.buffers = append(r.buffers, buffer)
	return unsafe.String(&buffer[0], len(buffer))
}

func (r *reusedRequest) end() {
	for _, buffer := range r.buffers {
		copy(buffer, bytes.Repeat([]byte("#"), len(buffer)))
	}
	r.buffers = nil
}

// Each row passes a reused string to a call, ends the request, and then uses what the call has left behind.
// The keys that observers have been given must be intact as well.
func TestNoStringOfTheCallerIsKept(t *testing.T) {
	rows := map[string]func(t *testing.T, r *reusedRequest){
		"Acquire": func(t *testing.T, r *reusedRequest) {
			k := hold(t, r.locker, r.param("k"))
			r.end()
			staysHeld(t, time.Minute, k)
			require.Equal(t, "k", k.Key())
		},
		"a waiter that gives up before another": func(t *testing.T, r *reusedRequest) {
			k := hold(t, r.locker, "k")
			first := acquiring(t.Context(), r.locker, r.param("k"), WithWait(time.Second))
			time.Sleep(time.Millisecond)
			second := acquiring(t.Context(), r.locker, "k")
			refusal := (<-first).refusal(t)
			r.end()
			require.Equal(t, "k", refusal.Key)
			passThrough(t, k, slack, second)
		},
		"any store": func(t *testing.T, r *reusedRequest) {
			var s fakeStore
			require.NoError(t, fakeLocker(t, &s).Do(t.Context(), r.param("k"), noWork))
			r.end()
			require.Equal(t, "k", s.got("acquire")[0].Key)
		},
		"AcquireAll": func(t *testing.T, r *reusedRequest) {
			all, err := r.locker.AcquireAll(t.Context(), []string{r.param("k"), r.param("another")})
			require.NoError(t, err)
			r.end()
			require.Equal(t, "k", all.Lock("k").Key())
			require.NoError(t, all.Release())
		},
		"DoAll": func(t *testing.T, r *reusedRequest) {
			require.NoError(t, r.locker.DoAll(t.Context(), []string{r.param("k"), r.param("another")}, noWork))
		},
		"options": func(t *testing.T, r *reusedRequest) {
			labels := map[string]string{r.param("request"): r.param("r-17")}
			opts := []Option{WithHolder(r.param("shop")), WithPrefix(r.param("app:")), WithLabels(labels), WithAnnounce(r.param("here"))}
			r.end()
			reader := memLocker(t, r.server, WithPrefix("app:"))
			require.NoError(t, r.locker.Lead(t.Context(), "k", func(ctx context.Context) error {
				leader, err := reader.Leader(ctx, "k")
				require.NoError(t, err)
				require.Equal(t, "shop", leader.Holder)
				require.Equal(t, "here", leader.Announcement)
				require.Equal(t, map[string]string{"request": "r-17"}, infoOf(t, reader, "k").Labels)
				return nil
			}, opts...))
		},
		"Lead": func(t *testing.T, r *reusedRequest) {
			require.NoError(t, r.locker.Lead(t.Context(), r.param("k"), noWork))
		},
		"Leaders": func(t *testing.T, r *reusedRequest) {
			k := hold(t, r.locker, "k")
			leaders := r.locker.Leaders(timeoutAfter(t, time.Second), r.param("k"))
			r.end()
			var owners []string
			for leader := range leaders { //nolint:errcheck // The test does not check the iterator's errors.
				owners = append(owners, leader.Owner)
			}
			require.Equal(t, []string{k.Owner()}, owners)
		},
		"Inspect and List": func(t *testing.T, r *reusedRequest) {
			hold(t, r.locker, "k")
			inspected, list := infoOf(t, r.locker, r.param("k")), r.locker.List(t.Context(), r.param("k*"))
			r.end()
			keys := []string{inspected.Key}
			for listed := range list { //nolint:errcheck // The test does not check the iterator's errors.
				keys = append(keys, listed.Key)
			}
			require.Equal(t, []string{"k", "k"}, keys)
		},
		"Fill that is canceled, which its Locker remembers": func(t *testing.T, r *reusedRequest) {
			s := &database{takes: func(int64) time.Duration { return 8 * time.Second }}
			_, err := Fill(timeoutAfter(t, time.Second), r.locker, r.param("k"), s.load, s.compute, WithHoldAfterCancel(0))
			require.ErrorIs(t, err, context.DeadlineExceeded)
			r.end()
			_, err = Fill(timeoutAfter(t, time.Second), r.locker, "k", s.load, s.compute)
			require.NoError(t, err, "it has got twice the overtime")
		},
		"a job": func(t *testing.T, r *reusedRequest) {
			require.NoError(t, r.locker.Do(t.Context(), r.param("k"), noWork, EachTick(time.Hour)))
			skipped := r.locker.Do(t.Context(), r.param("k"), noWork, EachTick(time.Hour))
			jobs, err := r.locker.Jobs(t.Context(), r.param("k"))
			require.NoError(t, err)
			r.end()
			require.Equal(t, "k", errorAs[*HeldError](t, skipped).Key)
			require.Equal(t, "k", jobs[0].Key)
		},
		"Attach": func(t *testing.T, r *reusedRequest) {
			detached := hold(t, r.locker, "k", WithFencing())
			require.NoError(t, detached.Detach())
			k := attach(t.Context(), r.locker, r.param("k"), r.param(detached.Owner()), WithFencing()).lock(t)
			r.end()
			require.Equal(t, detached.Claim(), k.Claim())
			releaseHeld(t, k)
		},
		"ReleaseDetached": func(t *testing.T, r *reusedRequest) {
			hold(t, r.locker, "k")
			err := r.locker.ReleaseDetached(t.Context(), r.param("k"), r.param("session"))
			r.end()
			require.Equal(t, "k", errorAs[*HeldError](t, err).Key)
		},
		"ReleaseHolder": func(t *testing.T, r *reusedRequest) {
			for range 2 {
				_, err := r.locker.ReleaseHolder(t.Context(), r.param("pod-1"))
				require.NoError(t, err)
				r.end()
			}
		},
		"a Gate": func(t *testing.T, r *reusedRequest) {
			g, err := fencing.NewGate()
			require.NoError(t, err)
			require.NoError(t, g.Enter(t.Context(), r.param("k"), 2, fencing.By(r.param("owner"))))
			r.end()
			require.ErrorIs(t, g.Enter(t.Context(), "k", 1), fencing.ErrStale)
			for range 2 {
				require.NoError(t, g.Enter(t.Context(), "k", 2, fencing.By(r.param("owner"))))
				r.end()
			}
		},
		"redisfence": func(t *testing.T, r *reusedRequest) {
			f, err := redisfence.New(memClient(t, r.server), redisfence.WithPrefix(r.param("tenant:")))
			require.NoError(t, err)
			require.NoError(t, f.Enter(t.Context(), "k", 2))
			r.end()
			err = f.Enter(t.Context(), r.param("k"), 1)
			r.end()
			require.Equal(t, "k", errorAs[*fencing.StaleError](t, err).Resource)
		},
		"once": func(t *testing.T, r *reusedRequest) {
			s, err := atmostonce.NewRedis(memClient(t, r.server))
			require.NoError(t, err)
			runner, err := atmostonce.New(s)
			require.NoError(t, err)
			_, err = runner.Run(t.Context(), r.param("k"), func(context.Context) ([]byte, error) {
				r.server.SetError("ERR down") // The claim must be given back in the background.
				return nil, atmostonce.NotDone(errors.New("declined"))
			})
			require.ErrorIs(t, err, atmostonce.ErrNotDone)
			r.end()
			r.server.SetError("")
			time.Sleep(time.Minute)
			_, err = runner.Run(t.Context(), "k", func(context.Context) ([]byte, error) { return nil, nil })
			require.NoError(t, err)
		},
	}
	for name, row := range rows {
		for _, prefix := range []string{"", "lock:"} {
			t.Run(name+"/prefix="+prefix, func(t *testing.T) {
				bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
					observed := make(chan string, 100)
					observer := Observer{
						WaitEnded:       func(_ context.Context, e WaitEnd) { observed <- e.Key },
						CampaignStarted: func(e LockEvent) { observed <- e.Key },
						JobChecked:      func(_ context.Context, e JobStatus) { observed <- e.Key },
					}
					r := &reusedRequest{server: m, locker: memLocker(t, m, WithPrefix(prefix), AddObserver(observer))}
					row(t, r)
					r.end()
					for len(observed) > 0 {
						require.NotContains(t, <-observed, "#")
					}
				})
			})
		}
	}
}
