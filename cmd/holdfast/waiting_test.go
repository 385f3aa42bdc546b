package main

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast"
)

func TestWaitTextHidesAForeignValue(t *testing.T) {
	const id = "/550e8400-e29b-41d4-a716-446655440000"
	for _, value := range []string{"hunter2", `{"key":"hunter2","file":"a` + id + `"}`, "password=hunter2 img" + id + ".png"} {
		info := holdfast.LockInfo{Holder: value, Owner: value, TTL: 8 * time.Second}
		require.Equal(t, "waiting for k, held by a foreign value (TTL: "+ttlText(info.TTL)+")", waitText("k", info))
	}
	require.Equal(t, "waiting for k, held by web-1", waitText("k", holdfast.LockInfo{Holder: "web-1", Owner: "web-1" + id}))
}
