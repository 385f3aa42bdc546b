package redlock

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast"
)

// The waiter's rounds leave the key free on the two servers that work. The others hang, because failures that come at once
// would end a round before those two have replied.
func TestErrorOfAnOutageBeginsWithAServerThatIsDown(t *testing.T) {
	virtual(t, 5, func(t *testing.T, x *fleet) {
		l := x.warm(x.locker())
		x.proxies[2:].hang()
		err := acquireErr(t, l, "k", holdfast.WithWait(3*time.Second))
		requireUnavailable(t, err)
		q := as[*QuorumError](t, err)
		require.ErrorIs(t, q, errLeftFree)
		require.True(t, strings.HasPrefix(q.Error(), "redlock: acquire: "+x.proxies[2].Addr()), q)
		require.NotContains(t, q.Error(), "somebody else")
	})
}
