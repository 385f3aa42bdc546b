package rueidis

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	driver "github.com/redis/rueidis"

	"github.com/holdfast-go/holdfast/store/redisconn"
)

// Locks must go where the client's own commands go. But a dedicated connection stays when the client moves on, be it after
// a failover or after its ConnLifetime, and the client's pool may have idle ones that lead to a former primary. A client
// does not show its options, so the servers are compared.

const (
	compareEvery = 3 * time.Second
	compareLimit = 200 * time.Millisecond

	// A comparison may make the client dial. If a large fleet canceled those dials after compareLimit, each comparison would
	// cost a slow server another handshake, and keep it slow. So on a server with crowdSize clients they get crowdDialLimit.
	crowdSize      = 500
	crowdDialLimit = 5 * time.Second

	// blindLifetime is that of a connection whose server does not identify itself.
	blindLifetime = time.Minute

	maxIdleConns = 64 // that one call of Connect closes
)

var errMoved = fmt.Errorf("%w: the connection is no longer used, because the client may have moved to another server in a failover", redisconn.ErrNotSent)

func (a adapter) Connect(ctx context.Context, addr string) (redisconn.Conn, error) {
	a, err := a.at(addr)
	if err != nil {
		return nil, err
	}
	f := &follower{adapter: a, began: time.Now()}
	if a.client.Mode() == driver.ClientModeSentinel {
		f.nodes = a.client.Nodes()
	}
	var previous identity
	for closed := 0; ; closed++ {
		dedicated, ours, err := a.dedicate(ctx)
		if err != nil {
			return nil, err
		}
		f.ours, f.crowded = ours.runID, ours.clients >= crowdSize
		if f.ours != "" {
			f.theirs = a.primaryID(f.crowded)
		}
		misled := ours.replica || (f.theirs != "" && f.theirs != f.ours)
		mayBeNew := ours.runID == previous.runID && ours.connections != previous.connections
		if !misled || mayBeNew || closed == maxIdleConns {
			return &conn{dedicated: dedicated, follower: f}, nil
		}
		dedicated.Close()
		previous = ours
	}
}

// identity is what INFO says of a server.
type identity struct {
	runID       string // "": it does not tell
	replica     bool
	connections string // how many it has ever accepted
	clients     int    // how many are open
}

var infoCommand = redisconn.Command{Args: []string{"info"}}

func identityOf(info redisconn.Reply) identity {
	field := func(name string) string {
		text, _ := info.Value.(string)
		_, rest, _ := strings.Cut(text, "\n"+name+":")
		value, _, _ := strings.Cut(rest, "\r")
		return value
	}
	clients, _ := strconv.Atoi(field("connected_clients")) // 0 if it does not tell
	return identity{field("run_id"), field("role") == "slave", field("total_connections_received"), clients}
}

// dedicate takes a connection out of the client's pool. It may have to dial, which cannot be canceled.
func (a adapter) dedicate(ctx context.Context) (driver.DedicatedClient, identity, error) {
	var previous error
	for greeting := "info"; ; {
		dedicated, _ := a.client.Dedicate() // its Close gives it back
		// A connection that could not be made shows only in the error of its commands.
		call := &cancelable{Context: ctx}
		result := dedicated.Do(call, dedicated.B().Arbitrary(greeting).Build())
		err := result.NonRedisError()
		if !call.watched.Load() { // an error of the server is then that of the handshake
			err = result.Error()
		}
		if err == nil {
			return dedicated, identityOf(replyOf(infoCommand, result)), nil
		}
		dedicated.Close()

		// A closed client returns the very error of its latest failed dial, if there ever was one.
		_, inDial := errors.AsType[*net.OpError](err)
		switch {
		case a.client.Mode() == driver.ClientModeSentinel: // it behaves as if it were closed in a failover
		case errors.Is(err, driver.ErrClosing), errors.Is(err, previous):
			return nil, identity{}, redisconn.ErrClosed
		case inDial && previous == nil && ctx.Err() == nil:
			previous = err
			continue
		case greeting == "info" && errors.Is(err, io.EOF): // some proxies close the connection at INFO
			greeting = "ping"
			continue
		}
		return nil, identity{}, translate(err)
	}
}

// primaryID returns the run_id of the server that gets the client's own commands, or "" unless that is a primary that
// replies at once.
func (a adapter) primaryID(crowded bool) string {
	limit := compareLimit
	if crowded {
		limit = crowdDialLimit
	}
	replied := make(chan identity, 1)
	go func() { // ends within limit, or with the client's dial
		ctx, cancel := context.WithTimeout(context.Background(), limit)
		defer cancel()
		replied <- identityOf(a.Do(ctx, infoCommand))
	}()
	select {
	case server := <-replied:
		if !server.replica {
			return server.runID
		}
	case <-time.After(compareLimit):
	}
	return ""
}

// follower tells whether the client has left the server of a dedicated connection.
type follower struct {
	adapter adapter
	began   time.Time
	nodes   map[string]driver.Client // of a Sentinel client, then
	ours    string                   // the run_id of the connection's server
	theirs  string                   // that of the client's, then. If it differs, the client is the one that lags.
	crowded bool                     // the server had crowdSize clients then

	mu         sync.Mutex   // held while the servers are compared
	comparedAt atomic.Int64 // a duration since began
	left       atomic.Bool
}

func (f *follower) moved() bool {
	if f.nodes != nil {
		return !maps.EqualFunc(f.nodes, f.adapter.client.Nodes(), func(_, _ driver.Client) bool { return true })
	}
	if f.ours == "" {
		return time.Since(f.began) >= blindLifetime
	}
	if f.isDue() {
		f.compare()
	}
	return f.left.Load()
}

func (f *follower) isDue() bool {
	return time.Since(f.began)-time.Duration(f.comparedAt.Load()) >= compareEvery
}

func (f *follower) compare() {
	f.mu.Lock()
	defer f.mu.Unlock()
	if !f.isDue() {
		return
	}
	if !slices.Contains([]string{"", f.ours, f.theirs}, f.adapter.primaryID(f.crowded)) {
		f.left.Store(true)
	}
	f.comparedAt.Store(int64(time.Since(f.began)))
}
