package redlock

import (
	"context"
	"sync"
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

// subscriptions are those to one instance.
type subscriptions struct {
	listener *listen.Listener
	wakes    sync.Map // *func() by channel: of its latest watch, as an earlier one is about to be stopped
}

// init prepares for subscriptions, which end with Close.
func (u *subscriptions) init(s *quorumStore, server wire.Subscriber, client wire.Traits, grade func(error) error) {
	wake := func(channel string) {
		if wake, ok := u.wakes.Load(channel); ok {
			(*wake.(*func()))()
		}
	}
	u.listener = listen.New(listen.Config{
		Locate:     func(context.Context, string) (wire.Subscriber, bool, error) { return server, false, nil },
		Message:    func(channel, _ string) { wake(channel) },
		Subscribed: wake, // a release may have been missed
		Failed:     func(err error, _ bool) bool { return refusal.IsFinal(grade(err)) },
		KeepUnused: client.KeepsConns,
		Group:      &s.group,
	})
	if client.NoPubSub {
		u.listener.Disable()
	}
	context.AfterFunc(s.open, u.listener.Close)
}

func (u *subscriptions) watch(key string, wake func()) (stop func()) {
	channel := channelOf(key)
	u.wakes.Store(channel, &wake)
	u.listener.Use(channel)
	return func() {
		u.wakes.CompareAndDelete(channel, &wake)
		u.listener.Leave(channel)
	}
}
