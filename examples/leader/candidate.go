//go:build unix

package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/fencing"
)

// stand is one replica of the service. It shuts down when its standard input ends.
func stand(ctx context.Context, locker *holdfast.Locker, name string) error {
	ctx, shutDown := context.WithCancel(ctx)
	defer shutDown()
	go func() { // ends with the standard input
		_, _ = io.Copy(io.Discard, os.Stdin)
		shutDown()
	}()
	err := locker.Lead(ctx, key, schedule, holdfast.WithTTL(ttl), holdfast.WithHolder(name), holdfast.WithAnnounce(name+":8080"),
		holdfast.WithHoldAfterCancel(0),                    // This leader writes nothing, so it can hand over at once.
		holdfast.WithLogger(slog.New(slog.DiscardHandler))) // schedule tells of a loss
	if !errors.Is(err, context.Canceled) {
		return err
	}
	fmt.Println("done")
	return nil
}

// schedule is the leader's work. The single words are cues for the parent process.
// It writes nothing.
func schedule(ctx context.Context) error {
	term, _ := fencing.FromContext(ctx) // for resources that refuse former leaders
	fmt.Printf("works as the leader of term %d\n", term)
	fmt.Println("leading")
	<-ctx.Done()
	fmt.Println("stops working:", context.Cause(ctx))
	if errors.Is(context.Cause(ctx), holdfast.ErrLost) {
		fmt.Println("deposed")
	}
	return ctx.Err()
}
