package main

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast/internal/leaktest"
	"github.com/holdfast-go/holdfast/internal/redistest"
)

func TestMain(m *testing.M) { leaktest.Main(m) }

func TestOnOneServer(t *testing.T) {
	server := redistest.Start(t)
	t.Setenv("REDIS_ADDRS", server.Addr())
	t.Setenv("REDIS_MASTER", "")
	main()
	require.Equal(t, "1", server.Admin().Get(t.Context(), "shipped").Val())
}

func TestWithSentinel(t *testing.T) {
	redistest.Long(t)
	set := redistest.StartSentinel(t)
	t.Setenv("REDIS_ADDRS", strings.Join(set.SentinelAddrs(), ","))
	t.Setenv("REDIS_MASTER", set.MasterName)
	main()
	require.Equal(t, "1", set.Primary.Admin().Get(t.Context(), "shipped").Val())
}
