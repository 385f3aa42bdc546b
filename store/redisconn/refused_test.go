package redisconn_test

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast/store/redisconn"
)

// fullServer is a client whose server replies to SCAN with a page of keys, and refuses the connection of any other command.
type fullServer struct {
	keys     int
	refusals atomic.Int64
}

func (s *fullServer) Do(_ context.Context, cmd redisconn.Command) redisconn.Reply {
	if cmd.Args[0] != "scan" {
		s.refusals.Add(1)
		return redisconn.Reply{Err: redisconn.ServerError("ERR max number of clients reached"), SentOnce: true}
	}
	var page []any
	for i := range s.keys {
		page = append(page, fmt.Sprint("order", i))
	}
	return redisconn.Reply{Value: []any{"0", page}}
}

func TestBatchGivesUpOnAFullServer(t *testing.T) {
	server := &fullServer{keys: 1000}
	var err error
	for _, err = range newLocker(t, server).List(t.Context(), "*") {
	}
	require.ErrorContains(t, err, `"order0": ERR max number of clients`)
	require.Less(t, server.refusals.Load(), int64(50))
}
