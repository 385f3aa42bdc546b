package main

import (
	"context"
	"strings"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/rogpeppe/go-internal/testscript"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/internal/redistest"
	"github.com/holdfast-go/holdfast/redlock"
)

// majorityring NAME,NAME,... KEY...: ring, on a majority and with labels. $OWNER is the value of the first lock.
func cmdMajorityRing(ts *testscript.TestScript, _ bool, args []string) {
	s, keys := stageOf(ts), args[1:]
	var clients []redis.UniversalClient
	for name := range strings.SplitSeq(args[0], ",") {
		clients = append(clients, s.server(ts, name).Admin())
	}
	l, err := redlock.New(clients, redlock.WithDurableInstances(), redlock.WithNodeTimeout(5*time.Second), holdfast.WithHolder("keeper"),
		holdfast.WithTTL(10*time.Minute), holdfast.WithMargin(0),
		holdfast.WithLabels(map[string]string{"a": "b"}), holdfast.WithDeadlockAfter(holdfast.Unlimited))
	ts.Check(err)
	s.Cleanup(func() { _ = l.Close() })
	held := make([]*holdfast.Lock, len(keys))
	for i, key := range keys {
		held[i], err = l.Acquire(context.Background(), key, holdfast.WithWait(patience))
		ts.Check(err)
	}
	ts.Setenv("OWNER", held[0].Owner())
	for i, k := range held {
		go func() { _, _ = l.Acquire(k.Context(), keys[(i+1)%len(keys)]) }() // ends with the Locker
	}
	redistest.Eventually(s, patience, "they wait", func() bool {
		cycles, err := l.Deadlocks(context.Background())
		return err == nil && len(cycles) == 1
	})
}

// listen NAME CHANNEL: subscribes until the end of the script.
func cmdListen(ts *testscript.TestScript, _ bool, args []string) {
	s := stageOf(ts)
	subscription := s.server(ts, args[0]).Admin().Subscribe(context.Background(), args[1])
	s.Cleanup(func() { _ = subscription.Close() })
	_, err := subscription.Receive(context.Background())
	ts.Check(err)
}

// unsubscribed NAME,NAME,... PATTERN...: waits until no matching channel has a subscriber on these servers.
func cmdUnsubscribed(ts *testscript.TestScript, _ bool, args []string) {
	s := stageOf(ts)
	for name := range strings.SplitSeq(args[0], ",") {
		client := s.server(ts, name).Admin()
		for _, pattern := range args[1:] {
			redistest.Eventually(s, patience, "nobody subscribes to "+pattern, func() bool {
				channels, err := client.PubSubChannels(context.Background(), pattern).Result()
				return err == nil && len(channels) == 0
			})
		}
	}
}
