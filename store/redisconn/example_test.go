package redisconn_test

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"

	"github.com/alicebob/miniredis/v2"
	"github.com/redis/go-redis/v9"

	"github.com/holdfast-go/holdfast/store/redisconn"
)

// rotating is a service's own client, which is replaced whenever its credentials change.
type rotating struct{ current atomic.Pointer[redis.Client] }

func (r *rotating) Do(ctx context.Context, cmd redisconn.Command) redisconn.Reply {
	args := make([]any, len(cmd.Args))
	for i, arg := range cmd.Args {
		args[i] = arg
	}
	client := r.current.Load()
	value, err := client.Do(ctx, args...).Result()
	if errors.Is(err, redis.Nil) {
		err = nil
	}
	return redisconn.Reply{Value: value, Err: err, SentOnce: client.Options().MaxRetries == 0}
}

func (r *rotating) PubSub(ctx context.Context, _ string) (redisconn.PubSub, error) {
	return subscriptions{r.current.Load().Subscribe(ctx)}, nil
}

type subscriptions struct{ *redis.PubSub }

func (s subscriptions) Send(ctx context.Context, command, channel string) error {
	if command == "subscribe" {
		return s.Subscribe(ctx, channel)
	}
	return s.Unsubscribe(ctx, channel)
}

func (s subscriptions) Receive(ctx context.Context) (redisconn.Message, error) {
	received, err := s.PubSub.Receive(ctx)
	switch m := received.(type) {
	case *redis.Message:
		return redisconn.Message{Kind: "message", Channel: m.Channel, Payload: m.Payload}, nil
	case *redis.Subscription:
		return redisconn.Message{Kind: m.Kind, Channel: m.Channel}, nil
	}
	return redisconn.Message{}, err
}

// replace makes a new client the current one, and closes the old.
func (r *rotating) replace(options *redis.Options) {
	if old := r.current.Swap(redis.NewClient(options)); old != nil {
		_ = old.Close()
	}
}

func Example() {
	server, err := miniredis.Run()
	if err != nil {
		fmt.Println(err)
		return
	}
	defer server.Close()
	client := new(rotating)
	client.replace(&redis.Options{Addr: server.Addr()})
	defer func() { _ = client.current.Load().Close() }()

	locker, err := redisconn.New(client)
	if err != nil {
		fmt.Println(err)
		return
	}
	defer locker.Close()
	err = locker.Do(context.Background(), "report", func(context.Context) error {
		client.replace(&redis.Options{Addr: server.Addr()})
		return nil
	})
	fmt.Println(err, server.Exists("report"))
	// Output: <nil> false
}
