package redisconn_test

import (
	"context"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast/store/redisconn"
)

// silent is a Connector, and its own Conn. It never replies.
type silent struct{}

func (s silent) Connect(context.Context, string) (redisconn.Conn, error) { return s, nil }
func (s silent) Close() error                                            { return nil }

func (s silent) Do(ctx context.Context, _ redisconn.Command) redisconn.Reply {
	<-ctx.Done()
	return redisconn.Reply{Err: ctx.Err()}
}

func (s silent) DoAll(ctx context.Context, cmds []redisconn.Command) (replies []redisconn.Reply) {
	for _, cmd := range cmds {
		replies = append(replies, s.Do(ctx, cmd))
	}
	return replies
}

func TestListGivesUpOnASilentServer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var err error
		for _, err = range newLocker(t, silent{}).List(t.Context(), "*") {
		}
		require.ErrorContains(t, err, "no reply within")
	})
}
