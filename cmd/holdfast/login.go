package main

import (
	"context"
	"strings"
	"sync"
	"time"
)

// chooseLogins gives each target its alternative login, if the server rejects the first one and not that.
func (i *invocation) chooseLogins(ctx context.Context) {
	var wg sync.WaitGroup
	for n, t := range i.targets {
		if t.alternative == nil {
			continue
		}
		wg.Go(func() { // ends within two timeouts
			other := t
			other.login = *t.alternative
			if t.rejectsLogin(ctx, i.timeout) && !other.rejectsLogin(ctx, i.timeout) {
				i.targets[n] = other
			}
		})
	}
	wg.Wait()
	for _, t := range i.targets {
		i.secrets.add(t.password)
	}
}

// rejectsLogin reports whether the server replies that the login is wrong. It sends AUTH, because HELLO accepts any
// password for a default user that has none.
func (t target) rejectsLogin(ctx context.Context, limit time.Duration) bool {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	client := t.open(limit)
	defer func() { _ = client.Close() }() // it has changed nothing
	args := []any{"auth", t.password}
	if t.user != "" {
		args = []any{"auth", t.user, t.password}
	}
	text := message(client.Do(ctx, args...).Err())
	return strings.Contains(text, "WRONGPASS") || strings.Contains(text, "without any password configured")
}
