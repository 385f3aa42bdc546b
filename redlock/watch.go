package redlock

import (
	"context"
	"sync/atomic"

	"github.com/holdfast-go/holdfast/internal/redis/listen"
	"github.com/holdfast-go/holdfast/internal/redis/wire"
	"github.com/holdfast-go/holdfast/internal/refusal"
)

// channelOf returns the channel on which releases of key are published.
func channelOf(key string) string { return "holdfast:free:" + key }

// Watch calls wake a moment after an instance has told of a release. The other instances are about to
// get that release, and rivals should not all ask at once.
func (s *quorumStore) Watch(key string, wake func()) (stop func()) {
	var due, stopped atomic.Bool
	released := func() {
		if !due.Swap(true) {
			s.after(s.roundTrips(0.5, 2), func() {
				if due.Store(false); !stopped.Load() {
					wake()
				}
			})
		}
	}
	stops := make([]func(), len(s.nodes))
	for i, n := range s.nodes {
		stops[i] = n.watch(key, released)
	}
	return func() {
		stopped.Store(true)
		for _, stop := range stops {
			stop()
		}
	}
}

// listen prepares for subscriptions, which end with Close.
func (t *redisTransport) listen(client wire.Traits) {
	wake := func(channel string) {
		if wake, ok := t.wakes.Load(channel); ok {
			(*wake.(*func()))()
		}
	}
	t.listener = listen.New(listen.Config{
		Locate:     func(context.Context, string) (wire.Subscriber, bool, error) { return t.server, false, nil },
		Message:    func(channel, _ string) { wake(channel) },
		Subscribed: wake, // a release may have been missed
		Failed:     func(err error, _ bool) bool { return refusal.IsFinal(t.grade(err)) },
		KeepUnused: client.KeepsConns,
		Disabled:   client.NoPubSub,
		Group:      &t.s.group,
	})
	context.AfterFunc(t.s.open, t.listener.Close)
}

func (t *redisTransport) watch(key string, wake func()) (stop func()) {
	channel := channelOf(key)
	t.wakes.Store(channel, &wake)
	t.listener.Use(channel)
	return func() {
		t.wakes.CompareAndDelete(channel, &wake)
		t.listener.Leave(channel)
	}
}
