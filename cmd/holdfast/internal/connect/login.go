package connect

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"time"
)

// ChooseLogins gives each target its alternative login, if the server rejects the first one and not that.
func ChooseLogins(ctx context.Context, targets []Target, limit time.Duration) {
	var wg sync.WaitGroup
	for n, t := range targets {
		if t.alternative == nil {
			continue
		}
		wg.Go(func() { // ends within two timeouts
			other := t
			other.login = *t.alternative
			if t.rejectsLogin(ctx, limit) && !other.rejectsLogin(ctx, limit) {
				targets[n] = other
			}
		})
	}
	wg.Wait()
}

// rejectsLogin reports whether the server replies that the login is wrong. It sends AUTH, because HELLO accepts any
// password for a default user that has none.
func (t Target) rejectsLogin(ctx context.Context, limit time.Duration) bool {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	client := t.Open(limit)
	defer func() { _ = client.Close() }() // it has changed nothing
	args := []any{"auth", t.Password}
	if t.User != "" {
		args = []any{"auth", t.User, t.Password}
	}
	text := fmt.Sprint(client.Do(ctx, args...).Err())
	return strings.Contains(text, "WRONGPASS") || strings.Contains(text, "without any password configured")
}
