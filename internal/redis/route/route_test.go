package route_test

import (
	"context"
	"slices"
	"testing"

	"github.com/alicebob/miniredis/v2/server"
	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast/internal/redis/wire"
)

// In a migrating slot each retry needs another redirect. The caller must get TRYAGAIN, so that it falls back to one key.
func TestRedirectLimitInAMigratingSlot(t *testing.T) {
	const (
		ask      = "ASK"
		moved    = "MOVED"
		tryAgain = "TRYAGAIN Multiple keys request during rehashing of slot"
		noReply  = ""
	)
	refusals := func(n int) []string { return slices.Repeat([]string{ask, tryAgain}, n) }
	for name, tc := range map[string]struct {
		maxRedirects int
		replies      []string
		want         string
	}{
		"the default retries":             {0, refusals(4), tryAgain},
		"more retries than redirects":     {8, append(refusals(5), ask), tryAgain},
		"connections die before ASK":      {0, slices.Concat([]string{noReply, noReply}, refusals(4)), tryAgain},
		"connections die after ASK":       {0, append(refusals(3), ask, noReply, ask, noReply, ask), tryAgain},
		"the migration ends at the limit": {8, append(refusals(5), moved), moved},
		"endless redirects":               {0, slices.Repeat([]string{ask}, 6), ask},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T, r *rig) {
				replies := make(chan string, len(tc.replies))
				for _, reply := range tc.replies {
					replies <- reply
				}
				r.server.Server().SetPreHook(func(peer *server.Peer, cmd string, _ ...string) bool {
					if cmd != "GET" || len(replies) == 0 {
						return false
					}
					switch reply := <-replies; reply {
					case ask, moved:
						peer.WriteError(reply + " 7629 " + r.Addr())
					case tryAgain:
						peer.WriteError(tryAgain)
					}
					return true
				})
				client := redis.NewClusterClient(&redis.ClusterOptions{
					Dialer: r.options.Dialer, Protocol: 2, DisableIdentity: true, MaxRedirects: tc.maxRedirects,
					ClusterSlots: func(context.Context) ([]redis.ClusterSlot, error) {
						return []redis.ClusterSlot{{End: 16383, Nodes: []redis.ClusterNode{{Addr: r.Addr()}}}}, nil
					},
				})
				t.Cleanup(func() { _ = client.Close() })

				reply := newRouter(t, client).ordinary.Send(t.Context(), wire.New("get", "k"))
				require.ErrorContains(t, reply.Err, tc.want)
				require.Equal(t, slices.Contains(tc.replies, noReply), reply.Resent)
				require.Empty(t, replies)
			})
		})
	}
}
