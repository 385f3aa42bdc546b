package table

import (
	"errors"
	"fmt"
	"regexp"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/internal/redistest"
	"github.com/holdfast-go/holdfast/store/redisconn"
)

// The rows of this file check that a Locker works whenever its client does, and says so when that cannot.

func TestPasswordHasChanged(t *testing.T) {
	eachWithServer(t, func(t *testing.T, c Client, to Target, server *redistest.Server) {
		do(t, server, "config", "set", "requirepass", "old")
		to.Password = "old"
		worksWithoutNewConnections(t, open(t, c, to), func() { do(t, server, "config", "set", "requirepass", "new") })
	})
}

func TestServerIsAtMaxclients(t *testing.T) {
	eachWithServer(t, func(t *testing.T, c Client, to Target, server *redistest.Server) {
		worksWithoutNewConnections(t, open(t, c, to), func() { do(t, server, "config", "set", "maxclients", 1) })
	})
}

func worksWithoutNewConnections(t *testing.T, service Service, refuse func()) {
	ownCommands := func() {
		for i := range 100 { // rueidis picks one of several connections, and dials each at its first use
			require.NoError(t, service.Do(t.Context(), "get", fmt.Sprint("data", i)))
		}
	}
	ownCommands()
	refuse()
	l := newLocker(t, service)
	lock := hold(t, l, "order", holdfast.WithFencing())
	succeeds(t, func() error { return lock.Extend(t.Context(), 5*time.Minute) })
	var keys []string
	succeeds(t, func() (err error) {
		keys, err = listed(t, l)
		return err
	})
	require.Equal(t, []string{"order"}, keys)
	succeeds(t, lock.Release)
	ownCommands()
}

func TestWrongPasswordEndsTheWait(t *testing.T) {
	each(t, func(t *testing.T, c Client) {
		server := redistest.Start(t, redistest.WithConfig("requirepass", "old"))
		to := AtServer(server)
		to.Password = "old"
		l := newLocker(t, open(t, c, to))
		do(t, server, "config", "set", "requirepass", "new")
		do(t, server, "client", "kill", "type", "normal")
		require.ErrorContains(t, endsByItself(t, l), "WRONGPASS")
	})
}

// endsByItself returns the error of a call that may wait for an hour.
func endsByItself(t *testing.T, l *holdfast.Locker) error {
	ended := make(chan error, 1)
	go func() { ended <- l.Do(t.Context(), "order", noWork, holdfast.WithWait(time.Hour)) }()
	eventually(t, "the call has returned", func() bool { return len(ended) > 0 })
	return <-ended
}

// On a busy machine a command may be sent before the client has noticed the close. So one clean round is enough.
func TestConnectionsAreClosedWhileIdle(t *testing.T) {
	each(t, func(t *testing.T, c Client) {
		server := redistest.Start(t)
		l := newLocker(t, open(t, c, AtServer(server)), holdfast.WithGrace(0)) // whose checks would reconnect first
		require.NoError(t, l.Do(t.Context(), "earlier", noWork))
		closeAll := func() {
			do(t, server, "client", "kill", "type", "normal")
			time.Sleep(200 * time.Millisecond)
		}
		round := 0
		succeeds(t, func() error {
			round++
			closeAll()
			lock, err := l.TryAcquire(t.Context(), fmt.Sprint("order", round))
			if err != nil {
				return err
			}
			closeAll()
			err = lock.Extend(t.Context(), 5*time.Minute)
			closeAll()
			return errors.Join(err, lock.Release())
		})
	})
}

// After a failed dial, a closed client of rueidis returns the error of that. redigo is left out: the Locker only uses the
// pool's dial function, and a pool does not show that it is closed.
func TestClosedClientEndsTheWait(t *testing.T) {
	t.Parallel()
	for name, outage := range map[string]bool{"never failed": false, "after an outage": true} {
		t.Run(name, func(t *testing.T) {
			each(t, func(t *testing.T, c Client) {
				server := redistest.Start(t)
				service := open(t, c, AtServer(server))
				if outage {
					server.Kill()
					for range 3 {
						require.Error(t, service.Do(t.Context(), "set", "data", "1"))
					}
					server.Restart()
				}
				service.Close()
				err := endsByItself(t, newLocker(t, service))
				require.True(t, errors.Is(err, redisconn.ErrClosed) || errors.Is(err, redis.ErrClosed), err)
			}, func(c Client) bool { return c.Name != "redigo" })
		})
	}
}

func TestWaitForReplicasOutlastsTheClientsTimeout(t *testing.T) {
	waiting := regexp.MustCompile(`(?m)^id=(\d+) .* flags=\w*b\w* .* cmd=wait\b`)
	each(t, func(t *testing.T, c Client) {
		primary := redistest.Start(t)
		replica := primary.StartReplica()
		to := AtServer(primary)
		to.Timeout = time.Second
		l := newLocker(t, open(t, c, to), holdfast.WithReplicas(1, patience))
		require.NoError(t, l.Do(t.Context(), "earlier", noWork))
		blockedConn := func() string {
			if match := waiting.FindStringSubmatch(do(t, primary, "client", "list")); match != nil {
				return match[1]
			}
			return ""
		}

		replica.Stop()
		ended := make(chan error, 1)
		go func() { ended <- l.Do(t.Context(), "order", noWork) }()
		succeeds(t, func() error {
			before := blockedConn()
			if before == "" {
				return errors.New("no WAIT is in flight")
			}
			time.Sleep(3*to.Timeout + 500*time.Millisecond) // rueidis notices silence only by its next PING
			if blockedConn() != before {
				return errors.New("the WAIT was given up")
			}
			return nil
		})
		replica.Cont()
		require.NoError(t, <-ended)
	}, haveOwnConns)
}
