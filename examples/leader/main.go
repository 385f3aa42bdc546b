//go:build unix

// Command leader shows an election among three processes. The leader is stopped by the system
// (SIGSTOP), and another takes over when its lease has ended. The first goes on, finds that it was
// deposed, and stands again. Then the second shuts down, and hands over at once.
//
// candidate.go is what a service would write. REDIS_URL names a Redis in place of the embedded one.
// It exits with 1 if a step does not go as told.
package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/holdfast-go/holdfast"
)

const (
	key = "example:scheduler"

	// ttl is the lease. It is short, so that the program is; services use 10 to 60 s.
	ttl = 2 * time.Second

	// workerVariable has the name of a candidate, in its process.
	workerVariable = "LEADER_EXAMPLE"
)

func main() {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	if err := run(ctx); err != nil {
		fmt.Fprintln(os.Stderr, "leader:", err)
		os.Exit(1)
	}
}

// run runs a candidate, or the whole story.
func run(ctx context.Context) error {
	st, err := newStage()
	if err != nil {
		return err
	}
	defer st.close()
	options, err := redis.ParseURL(st.redisURL)
	if err != nil {
		return err
	}
	client := redis.NewClient(options)
	defer client.Close()
	locker, err := holdfast.New(client)
	if err != nil {
		return err
	}
	defer locker.Close()
	if name := os.Getenv(workerVariable); name != "" {
		return stand(ctx, locker, name)
	}

	e := election{st, locker, map[string]*worker{}}
	for _, name := range []string{"pod-a", "pod-b", "pod-c"} {
		if e.pods[name], err = e.startWorker(ctx, name); err != nil {
			return err
		}
	}
	return e.play(ctx)
}

// election watches the candidates from outside.
type election struct {
	*stage
	locker *holdfast.Locker
	pods   map[string]*worker
}

func (e election) play(ctx context.Context) error {
	first, err := e.successor(ctx, holdfast.Leader{})
	if err != nil {
		return err
	}
	e.say("--- %s is stopped (SIGSTOP); its lease lasts up to %v", first.Holder, ttl)
	stopped := e.pods[first.Holder]
	if err := stopped.pause(); err != nil {
		return err
	}
	second, err := e.successor(ctx, first)
	if err != nil {
		return err
	}
	e.say("--- %s goes on (SIGCONT)", first.Holder)
	if err := errors.Join(stopped.resume(), stopped.until("deposed")); err != nil {
		return err
	}
	e.say("--- %s shuts down", second.Holder)
	if err := e.pods[second.Holder].finish(); err != nil {
		return err
	}
	delete(e.pods, second.Holder)
	third, err := e.successor(ctx, second)
	if err != nil {
		return err
	}
	e.say("--- all shut down, the leader last")
	for name, pod := range e.pods {
		if name != third.Holder {
			err = errors.Join(err, pod.finish())
		}
	}
	return errors.Join(err, e.pods[third.Holder].finish())
}

// successor waits until another than last works as the leader.
func (e election) successor(ctx context.Context, last holdfast.Leader) (holdfast.Leader, error) {
	for leader, err := range e.locker.Leaders(ctx, key) {
		switch pod := e.pods[leader.Holder]; {
		case err != nil && !errors.Is(err, holdfast.ErrNotHeld):
			return leader, err
		case pod == nil || leader.Holder == last.Holder:
		case leader.Term <= last.Term:
			return leader, fmt.Errorf("term %d follows term %d", leader.Term, last.Term)
		default:
			e.say("client: finds the leader at %s", leader.Announcement)
			return leader, pod.until("leading")
		}
	}
	return last, fmt.Errorf("nobody took over: %w", ctx.Err())
}
