package main

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/holdfast-go/holdfast/internal/lab/harness"
	"github.com/holdfast-go/holdfast/internal/lab/table"
	"github.com/holdfast-go/holdfast/internal/redistest"
)

// stage is the running servers of a topology.
type stage struct {
	target   table.Target
	primary  *redistest.Server
	replicas []*redistest.Server // the first one takes over

	failOver func() // returns when the old primary has stepped down
	replace  func() // returns when a replica has replaced the crashed primary
}

// crash keeps the primary's last writes from its replicas, kills it, and waits for its successor.
func (s stage) crash(t testing.TB) {
	logIn := func(user, password string) {
		for _, replica := range s.replicas {
			do(t, replica, "config", "set", "masteruser", user)
			do(t, replica, "config", "set", "masterauth", password)
		}
	}
	logIn("nobody", "wrong")
	do(t, s.primary, "client", "kill", "type", "replica")
	sleep(t.Context(), lagTime)
	s.primary.Kill()
	logIn("", "")
	s.replace()
}

// restart restarts the primary without its data, too quickly for a failover, and calls meanwhile while it is down.
func (s stage) restart(t testing.TB, meanwhile func()) {
	config, err := s.primary.Admin().ConfigGet(t.Context(), "dir").Result()
	harness.Must(t, err)
	sleep(t.Context(), lagTime)
	s.primary.Kill()
	harness.Must(t, os.RemoveAll(filepath.Join(config["dir"], "dump.rdb"))) // which it may have written for a replica
	meanwhile()
	sleep(t.Context(), downTime)
	s.primary.Restart()
}

func do(t testing.TB, server *redistest.Server, args ...any) {
	if err := server.Admin().Do(t.Context(), args...).Err(); err != nil {
		t.Fatalf("%v on %s: %v", args, server.Addr(), err)
	}
}

// replies reports whether the reply to a command contains text.
func replies(t testing.TB, server *redistest.Server, text string, args ...any) bool {
	harness.Must(t, t.Context().Err())
	return strings.Contains(fmt.Sprint(server.Admin().Do(t.Context(), args...).Val()), text)
}

func awaitRole(t testing.TB, server *redistest.Server, role string) {
	redistest.Eventually(t, patience, server.Addr()+" has the role "+role, func() bool {
		sleep(t.Context(), pollPause)
		return replies(t, server, "role:"+role, "info", "replication")
	})
}
