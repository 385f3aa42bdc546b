package settle

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast/store"
	"github.com/holdfast-go/holdfast/store/clock"
	"github.com/holdfast-go/holdfast/store/group"
)

// Acquisitions go on failing while a server is silent. The memory for them must not grow all that time.
func TestEntriesDoNotPileUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var goroutines group.Group
		s := New(Config{
			Release: func(store.Lease) error {
				time.Sleep(2 * time.Second)
				return context.DeadlineExceeded
			},
			ServerOf: func(context.Context, string) any { return nil }, MaxCalls: FirstCalls, Group: &goroutines,
		})
		defer goroutines.Wait(time.Minute)
		defer func() { s.Finish(clock.Now()) }()

		const perSecond = 500
		for range 60 {
			for range perSecond {
				s.Add(Entry{Lease: store.Lease{TTL: time.Second}, MayAcquire: true})
			}
			time.Sleep(time.Second)
		}
		s.mu.Lock()
		defer s.mu.Unlock()
		require.Equal(t, MaxPatient, s.patient)
		require.Less(t, len(s.rounds[nil].due), MaxPatient+10*perSecond)
	})
}
