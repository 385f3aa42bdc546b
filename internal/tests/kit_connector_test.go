package tests

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"strconv"
	"strings"
	"sync"

	"github.com/redis/go-redis/v9"

	. "github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/store/redisconn"
)

// adapted is a client that newTestLocker uses through package redisconn.
type adapted struct {
	*redis.Client
	adapter redisconn.Client
}

// adapters are the ways in which a Locker can reach the server of a client.
var adapters = map[string]func(*redis.Client) redis.UniversalClient{
	"go-redis":  func(c *redis.Client) redis.UniversalClient { return c },
	"connector": func(c *redis.Client) redis.UniversalClient { return adapted{c, connector{c.Options()}} }, // as rueidis and redigo
	"pooled":    func(c *redis.Client) redis.UniversalClient { return adapted{c, pooled{c}} },
}

func newThroughAnyClient(client redis.UniversalClient, opts []Option) (*Locker, error) {
	if c, ok := client.(adapted); ok {
		return redisconn.New(c.adapter, opts...)
	}
	return New(client, opts...)
}

// pooled is a [redisconn.Client] and a Subscriber, but no Connector.
type pooled struct{ client *redis.Client }

func (o pooled) Do(ctx context.Context, cmd redisconn.Command) redisconn.Reply {
	args := make([]any, len(cmd.Args))
	for i, arg := range cmd.Args {
		args[i] = arg
	}
	value, err := o.client.Do(ctx, args...).Result()
	if errors.Is(err, redis.Nil) {
		err = nil
	}
	return redisconn.Reply{Value: value, Err: err, SentOnce: true} // here go-redis retries only what a dead server has not run
}

func (o pooled) PubSub(ctx context.Context, _ string) (redisconn.PubSub, error) {
	return connector{o.client.Options()}.dial(ctx)
}

// connector is a [redisconn.Connector] and a Subscriber that works in a bubble.
type connector struct{ options *redis.Options }

func (c connector) Do(context.Context, redisconn.Command) redisconn.Reply {
	return redisconn.Reply{Err: errors.New("only a Cluster needs Do")}
}

func (c connector) dial(ctx context.Context) (*respConn, error) {
	raw, err := c.options.Dialer(ctx, "tcp", c.options.Addr)
	if err != nil {
		return nil, err
	}
	return &respConn{Conn: raw, in: bufio.NewReader(raw), written: closedChan(), read: closedChan()}, nil
}

func (c connector) Connect(ctx context.Context, _ string) (redisconn.Conn, error) { return c.dial(ctx) }

func (c connector) PubSub(ctx context.Context, _ string) (redisconn.PubSub, error) {
	return c.dial(ctx)
}

func closedChan() chan struct{} {
	c := make(chan struct{})
	close(c)
	return c
}

// respConn speaks RESP2. Each call writes after the previous one has written, and reads after that has read.
type respConn struct {
	net.Conn
	in *bufio.Reader

	mu            sync.Mutex
	written, read chan struct{} // of the latest call
}

func (c *respConn) Do(ctx context.Context, cmd redisconn.Command) redisconn.Reply {
	return c.DoAll(ctx, []redisconn.Command{cmd})[0]
}

func (c *respConn) DoAll(ctx context.Context, cmds []redisconn.Command) []redisconn.Reply {
	written, read := make(chan struct{}), make(chan struct{})
	c.mu.Lock()
	mayWrite, mayRead := c.written, c.read
	c.written, c.read = written, read
	c.mu.Unlock()
	replies := make([]redisconn.Reply, len(cmds))
	go func() {
		<-mayWrite
		for _, cmd := range cmds {
			_ = c.write(cmd.Args...) // then the read fails too
		}
		close(written)
	}()
	go func() {
		<-mayRead
		for i := range replies {
			replies[i].Value, replies[i].Err = c.readValue()
		}
		close(read)
	}()
	select {
	case <-read:
		return replies
	case <-ctx.Done():
		return slices.Repeat([]redisconn.Reply{{Err: ctx.Err()}}, len(cmds))
	}
}

func (c *respConn) Send(_ context.Context, command, channel string) error {
	return c.write(command, channel)
}

func (c *respConn) Receive(context.Context) (m redisconn.Message, err error) {
	value, err := c.readValue()
	if fields, _ := value.([]any); len(fields) == 3 {
		m.Kind, _ = fields[0].(string)
		m.Channel, _ = fields[1].(string)
		m.Payload, _ = fields[2].(string)
	}
	return m, err
}

func (c *respConn) write(args ...string) error {
	text := fmt.Appendf(nil, "*%d\r\n", len(args))
	for _, arg := range args {
		text = fmt.Appendf(text, "$%d\r\n%s\r\n", len(arg), arg)
	}
	_, err := c.Write(text)
	return err
}

func (c *respConn) readValue() (any, error) {
	line, err := c.in.ReadString('\n')
	if err != nil {
		return nil, err
	}
	kind, text := line[0], strings.TrimSuffix(line[1:], "\r\n")
	n, _ := strconv.Atoi(text)
	switch {
	case kind == '+':
		return text, nil
	case kind == '-':
		return nil, redisconn.ServerError(text)
	case kind == ':':
		return int64(n), nil
	case n < 0:
		return nil, nil
	case kind == '$':
		data := make([]byte, n+2)
		_, err := io.ReadFull(c.in, data)
		return data[:n], err
	case kind == '*':
		return c.readList(n)
	}
	return nil, fmt.Errorf("not RESP: %q", line)
}

func (c *respConn) readList(n int) (any, error) {
	list := make([]any, n)
	for i := range list {
		value, err := c.readValue()
		if err != nil {
			return nil, err
		}
		if data, ok := value.([]byte); ok {
			value = string(data)
		}
		list[i] = value
	}
	return list, nil
}
