package link

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"sync"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/holdfast-go/holdfast/internal/redis/clients"
)

// A Sentinel client's dialer asks the Sentinels for the primary, so a new connection is always right.
// An old one may lead to a former primary, which goes on accepting writes for seconds after a
// failover. go-redis reports a switch to nobody, but it closes all connections of its own pools at
// once, and counts them in PoolStats.
//
// So a Link makes sure that those pools have a connection, and replaces its own whenever that count
// changes. The count also changes for other reasons, which costs a needless dial. A Guard notices most
// switches sooner, but not for a user who may not ask the server who it is.

var errSwitched = errors.New("no reply, and another server may be the primary by now")

// epoch returns a number that changes when the Sentinels may have named another primary.
func (l *Link) epoch() uint32 {
	if !l.sentinel {
		return 0
	}
	_, removed := poolCounts(l.client)
	return removed
}

// watchPrimary makes sure that the client's pool has a connection, if it can within maxPatience.
func (l *Link) watchPrimary(ctx context.Context) {
	if !l.sentinel {
		return
	}
	if open, _ := poolCounts(l.client); open == 0 {
		ctx, cancel := context.WithTimeout(ctx, maxPatience)
		defer cancel()
		// HELLO needs no permission, and any reply leaves the connection in the pool.
		_ = poolConn{link: l}.Process(ctx, &clients.OnceCmd{Cmd: redis.NewCmd(ctx, "hello", l.client.Options().Protocol)})
	}
}

// poolCounts returns how many connections the pools of client have, and how many they have ever removed.
func poolCounts(client *redis.Client) (open, removed uint32) {
	stats := client.PoolStats()
	open, removed = stats.TotalConns, stats.StaleConns
	if pipelines := stats.PipelineStats; pipelines != nil {
		open, removed = open+pipelines.TotalConns, removed+pipelines.StaleConns
	}
	return open, removed
}

// go-redis asks the one Sentinel that it has chosen, and turns to the others only after all its retries, which take minutes
// if that machine has vanished. A deadline does not help, because after an error of package context it keeps the Sentinel.
// And a dial whose context ends while it waits for another drops the Sentinel that this has just chosen.

// sentinelDialLimit is longer than go-redis needs to choose a Sentinel while one does not reply.
const sentinelDialLimit = 20 * time.Second

var errSentinelsSilent = fmt.Errorf("no reply from the Sentinels, or from the primary that they name: %w", os.ErrDeadlineExceeded)

// dialBySentinels is callDialer for a Sentinel client. The end of ctx stops it only if the Link's context has ended too.
func (l *Link) dialBySentinels(ctx context.Context) (net.Conn, error) {
	patient, cancel := context.WithTimeout(context.WithoutCancel(ctx), sentinelDialLimit)
	defer cancel()
	defer context.AfterFunc(l.ctx, func() { context.AfterFunc(ctx, cancel) })()
	defer time.AfterFunc(maxPatience, l.leaveSilentSentinel).Stop()
	conn, err := l.callDialer(patient)
	addr := dialedAddr(err)
	if err == nil {
		addr = conn.RemoteAddr()
	}
	if addr != nil {
		l.named.Store(new(addr.String()))
	}
	return conn, err
}

// addr returns the server's address, for people.
func (l *Link) addr() string {
	if named := l.named.Load(); named != nil {
		return *named
	}
	return l.client.Options().Addr
}

// leaveSilentSentinel makes go-redis drop its Sentinel unless that replies soon: it ends a dial with an error of our own.
// The user's client needs a Sentinel to hear of failovers, so further dials follow until one has replied or that client is
// closed, even if the Link is closed first.
func (l *Link) leaveSilentSentinel() {
	if !l.leavingSentinel.CompareAndSwap(false, true) {
		return
	}
	defer l.leavingSentinel.Store(false)
	impatient := &impatientContext{Context: context.Background(), done: make(chan struct{})}
	for replied := l.askSentinels(impatient); !replied && !l.ClientClosed(); {
		ctx, cancel := context.WithTimeout(context.Background(), sentinelDialLimit)
		replied = l.askSentinels(ctx)
		cancel()
		if !replied {
			time.Sleep(redialEvery)
		}
	}
}

// askSentinels dials, and reports whether a Sentinel has named a primary, even one that does not reply.
func (l *Link) askSentinels(ctx context.Context) bool {
	conn, err := l.callDialer(ctx)
	if err == nil {
		_ = conn.Close()
	}
	return err == nil || dialedAddr(err) != nil || err == errImpatient //nolint:errorlint // a wrapped one is about the Sentinels
}

// dialedAddr returns the address of the primary that a Sentinel client has failed to reach with err, or nil.
func dialedAddr(err error) net.Addr {
	if failed, ok := err.(*net.OpError); ok { //nolint:errorlint // a wrapped one is about the Sentinels
		return failed.Addr
	}
	return nil
}

var errImpatient = errors.New("no reply from the Sentinel or the primary")

// impatientContext ends maxPatience after the first call of Done: a dial that waits for another has not asked anybody yet.
// Its error is errImpatient, which deliberately violates the contract of Context, for the reason above.
type impatientContext struct {
	context.Context
	start sync.Once
	done  chan struct{}
}

func (c *impatientContext) Done() <-chan struct{} {
	c.start.Do(func() { time.AfterFunc(maxPatience, func() { close(c.done) }) })
	return c.done
}

func (c *impatientContext) Err() error {
	select {
	case <-c.done:
		return errImpatient
	default:
		return nil
	}
}
