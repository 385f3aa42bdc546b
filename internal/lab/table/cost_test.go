package table

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/internal/faultproxy"
	"github.com/holdfast-go/holdfast/internal/redistest"
)

// Through an adapter without connections, an INFO follows the acquisition, and the release is repeated until the TTL
// has passed. Half a command is left for the first contact, the periodic checks, and the retries of a busy machine.
func TestCommandsOfAFreeLock(t *testing.T) {
	each(t, func(t *testing.T, c Client) {
		const locks, ttl = 300, 30 * time.Second
		proxy := faultproxy.New(t, redistest.Start(t).Addr())
		l := newLocker(t, open(t, c, AtAddr(proxy.Addr())), holdfast.WithTTL(ttl))
		for i := range locks {
			require.NoError(t, l.Do(t.Context(), fmt.Sprint("order", i), noWork))
		}
		time.Sleep(ttl + time.Second)
		most := 6.5
		if c.OwnConns {
			most = 2.5
		}
		byName := make(map[string]int)
		for _, cmd := range proxy.Commands() {
			byName[cmd.Name()]++
		}
		require.LessOrEqual(t, float64(proxy.CountMatch(faultproxy.Any()))/locks, most, "%d locks: %v", locks, byName)
	})
}
