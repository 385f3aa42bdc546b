package goredis

import (
	"context"

	"github.com/redis/go-redis/v9/auth"

	"github.com/holdfast-go/holdfast/internal/redis/wire"
)

// subscribe makes the connection a listener of provider. go-redis cannot do that for it: it
// authenticates a connection again only when that returns to its pool.
func (c *conn) subscribe(ctx context.Context, provider auth.StreamingCredentialsProvider) (username, password string, err error) {
	var credentials auth.Credentials
	if p, ok := provider.(auth.ContextStreamingCredentialsProvider); ok {
		credentials, c.unsubscribe, err = p.SubscribeWithContext(ctx, c)
	} else {
		credentials, c.unsubscribe, err = provider.Subscribe(c)
	}
	if err != nil {
		return "", "", err
	}
	username, password = credentials.BasicAuth()
	return username, password, nil
}

// OnNext implements [auth.CredentialsListener].
func (c *conn) OnNext(credentials auth.Credentials) {
	username, password := credentials.BasicAuth()
	cmd := wire.New("auth", username, password)
	if username == "" {
		cmd = wire.New("auth", password)
	}
	c.pendingAuth.Store(&cmd)
	if c.loggedIn.Load() {
		c.reauthenticate()
	}
}

// OnError implements [auth.CredentialsListener]. The connection goes on with the credentials that it has.
func (*conn) OnError(error) {}

// reauthenticate sends the latest credentials in the background, unless they have been sent.
func (c *conn) reauthenticate() {
	if c.pendingAuth.Load() == nil {
		return
	}
	go func() { // ends with the connection at the latest
		c.authTurn <- struct{}{}
		defer func() { <-c.authTurn }()
		if cmd := c.pendingAuth.Swap(nil); cmd != nil {
			c.refused.Store(c.Send(context.Background(), *cmd).Err != nil)
		}
	}()
}
