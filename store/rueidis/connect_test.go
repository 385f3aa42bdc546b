package rueidis

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	driver "github.com/redis/rueidis"
	"github.com/stretchr/testify/assert"
)

// dialingClient is a client that has to dial for each command, which takes a second.
type dialingClient struct {
	driver.Client
	dialed chan error
}

func (dialingClient) B() driver.Builder { return driver.Builder{} }

func (c dialingClient) Do(ctx context.Context, _ driver.Completed) driver.RedisResult {
	select {
	case <-time.After(time.Second):
	case <-ctx.Done():
	}
	c.dialed <- ctx.Err()
	return driver.RedisResult{}
}

func TestComparisonLetsADialFinishOnACrowdedServer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for crowded, want := range map[bool]error{false: context.DeadlineExceeded, true: nil} {
			client, began := dialingClient{dialed: make(chan error, 1)}, time.Now()
			assert.Empty(t, adapter{client}.primaryID(crowded))
			assert.Equal(t, compareLimit, time.Since(began), "the command that compares waits no longer")
			assert.Equal(t, want, <-client.dialed)
		}
	})
}
