package link

import (
	"context"
	"errors"
	"net"
	"sync"

	"github.com/redis/go-redis/v9"

	"github.com/holdfast-go/holdfast/internal/refusal"
)

// spareTurns makes the connector's pool larger than all lanes together, so that it never makes anybody wait.
const spareTurns = 256

// connector owns the go-redis client that runs the handshakes and speaks the protocol for all sessions
// of a Link. There is only one, because every client adds a pool name to the metrics of go-redis.
//
// Its pool never dials and has no idle connections. A session dials for itself, so that it knows which
// socket to close when it is interrupted, and offers that socket to the pool.
type connector struct {
	options *redis.Options // of the user's client

	mu       sync.Mutex
	client   *redis.Client // nil until it is needed
	sessions int
	closed   bool // the client is closed with the last session

	turn    chan struct{} // holds one element from an offer until it is taken or withdrawn
	offered chan offer
}

// offer is a socket on its way into the pool.
type offer struct {
	socket net.Conn
	taken  *bool
}

// open returns a go-redis connection that has no socket yet. It must be passed to release.
func (c *connector) open() *redis.Conn {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.client == nil {
		c.turn, c.offered = make(chan struct{}, 1), make(chan offer, 1)
		o := inherit(c.options)
		o.Dialer, o.DialerRetries, o.PoolSize = c.takeOffer, 1, o.PoolSize+spareTurns
		interceptHandshake(o)
		c.client = redis.NewClient(o)
	}
	c.sessions++
	return c.client.EphemeralConn()
}

func (c *connector) release(conn *redis.Conn) {
	_ = refusal.Contain(conn.Close) // it is of no use either way
	c.mu.Lock()
	defer c.mu.Unlock()
	c.sessions--
	c.closeIfUnused()
}

func (c *connector) close() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.closed = true
	c.closeIfUnused()
}

func (c *connector) closeIfUnused() {
	if c.closed && c.sessions == 0 && c.client != nil {
		_ = refusal.Contain(c.client.Close)
		c.client = nil
	}
}

// withSocket calls first, which sends the first command of a connection, and makes the pool use
// socket for it. That command's context must never be canceled: the pool would then ask for the
// socket after first has returned, and get that of another session.
func (c *connector) withSocket(socket net.Conn, first func() error) error {
	var taken bool
	c.turn <- struct{}{}
	c.offered <- offer{socket, &taken}
	defer func() {
		if !taken {
			<-c.offered
			<-c.turn
		}
	}()
	return first()
}

// takeOffer is the dialer of the pool.
func (c *connector) takeOffer(context.Context, string, string) (net.Conn, error) {
	select {
	case o := <-c.offered:
		*o.taken = true
		<-c.turn
		return o.socket, nil
	default:
		return nil, errors.New("the pool has dialed by itself")
	}
}
