package tests

import (
	"context"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"

	. "github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/fencing"
	fencingonce "github.com/holdfast-go/holdfast/fencing/once"
	"github.com/holdfast-go/holdfast/fencing/redisfence"
)

// untouchableRing panics if one of the methods is called by which a Ring could be examined.
type untouchableRing struct{ *redis.Ring }

func (untouchableRing) Options() *redis.RingOptions { panic("Options was called") }
func (untouchableRing) Len() int                    { panic("Len was called") }

func TestRingThatMovesKeysIsRefused(t *testing.T) {
	one, two := map[string]string{"a": "127.0.0.1:1"}, map[string]string{"a": "127.0.0.1:1", "b": "127.0.0.1:2"}
	ringOf := func(addrs map[string]string, heartbeat func(context.Context, *redis.Client) bool) *redis.Ring {
		return closeAtEnd(t, redis.NewRing(&redis.RingOptions{Addrs: addrs, HeartbeatFn: heartbeat, HeartbeatFrequency: time.Hour}))
	}
	neverCalled := func(context.Context, *redis.Client) bool { panic("HeartbeatFn was called") }
	grown := ringOf(one, nil)
	grown.SetAddrs(two)

	constructors := map[string]func(redis.UniversalClient) error{
		"New": func(client redis.UniversalClient) error {
			l, err := New(client, quiet())
			if err != nil {
				require.ErrorIs(t, err, ErrInvalid)
				return err
			}
			return l.Close()
		},
		"NewCounter":     func(client redis.UniversalClient) error { _, err := fencing.NewCounter(client); return err },
		"redisfence.New": func(client redis.UniversalClient) error { _, err := redisfence.New(client); return err },
		"once.NewRedis":  func(client redis.UniversalClient) error { _, err := fencingonce.NewRedis(client); return err },
	}
	for name, c := range map[string]struct {
		client  redis.UniversalClient
		refused bool
	}{
		"two shards":                 {ringOf(two, nil), true},
		"its shards come later":      {ringOf(nil, nil), true},
		"it has got a second shard":  {grown, true},
		"the options of another":     {ringOf(two, ringOf(two, nil).Options().HeartbeatFn), true},
		"embedded":                   {untouchableRing{ringOf(two, nil)}, true},
		"embedded as an interface":   {&struct{ redis.UniversalClient }{ringOf(two, nil)}, true},
		"one shard":                  {ringOf(one, nil), false},
		"its own heartbeat":          {ringOf(two, neverCalled), false},
		"its own, and no shards yet": {ringOf(nil, neverCalled), false},
		"its own, and embedded":      {untouchableRing{ringOf(two, neverCalled)}, false},
	} {
		for constructor, construct := range constructors {
			t.Run(name+"/"+constructor, func(t *testing.T) {
				err := construct(c.client)
				if c.refused {
					require.ErrorContains(t, err, "HeartbeatFn: func(context.Context, *redis.Client) bool { return true }")
				} else {
					require.NoError(t, err)
				}
			})
		}
	}
}
