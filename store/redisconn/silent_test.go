package redisconn_test

import (
	"context"
	"net"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast/store/redisconn"
)

// silent is a Connector, and a Conn. It never replies.
type silent struct{ closed chan struct{} }

func (silent) Connect(context.Context, string) (redisconn.Conn, error) {
	return silent{make(chan struct{})}, nil
}

func (s silent) Close() error {
	close(s.closed)
	return nil
}

func (s silent) Do(ctx context.Context, _ redisconn.Command) redisconn.Reply {
	select {
	case <-ctx.Done():
		return redisconn.Reply{Err: ctx.Err()}
	case <-s.closed:
		return redisconn.Reply{Err: net.ErrClosed}
	}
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
		require.ErrorContains(t, err, "no reply from the server within")
	})
}
