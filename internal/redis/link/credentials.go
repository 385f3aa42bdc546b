package link

import (
	"context"

	"github.com/redis/go-redis/v9"
	"github.com/redis/go-redis/v9/auth"
)

// credentials returns the credentials for a handshake, with the precedence that go-redis gives them.
func (s *session) credentials(ctx context.Context, o *redis.Options) (username, password string, err error) {
	switch {
	case o.StreamingCredentialsProvider != nil:
		return s.subscribe(ctx, o.StreamingCredentialsProvider)
	case o.CredentialsProviderContext != nil:
		return o.CredentialsProviderContext(ctx)
	case o.CredentialsProvider != nil:
		username, password = o.CredentialsProvider()
		return username, password, nil
	}
	return o.Username, o.Password, nil
}

// subscribe makes the session a listener of provider. go-redis cannot do that for it: it
// authenticates a connection again only when that returns to its pool.
func (s *session) subscribe(ctx context.Context, provider auth.StreamingCredentialsProvider) (username, password string, err error) {
	var credentials auth.Credentials
	if p, ok := provider.(auth.ContextStreamingCredentialsProvider); ok {
		credentials, s.unsubscribe, err = p.SubscribeWithContext(ctx, s)
	} else {
		credentials, s.unsubscribe, err = provider.Subscribe(s)
	}
	if err != nil {
		return "", "", err
	}
	username, password = credentials.BasicAuth()
	return username, password, nil
}

// OnNext implements [auth.CredentialsListener].
func (s *session) OnNext(credentials auth.Credentials) { s.refreshed.Store(&credentials) }

// OnError implements [auth.CredentialsListener]. The session goes on with the credentials that it has.
func (*session) OnError(error) {}

// reauthenticate sends the credentials that have been refreshed since the last command, if any.
func (s *session) reauthenticate(ctx context.Context) error {
	if s.refreshed.Load() == nil {
		return nil
	}
	username, password := (*s.refreshed.Swap(nil)).BasicAuth()
	if username == "" {
		return s.Auth(ctx, password).Err()
	}
	return s.AuthACL(ctx, username, password).Err()
}
