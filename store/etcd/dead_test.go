package etcd

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/internal/redistest"
)

// Where no server is, the error says why.
func TestNoServer(t *testing.T) {
	redistest.Long(t)
	t.Parallel()
	x, address := &cluster{t: t}, freeHost(t)
	l := x.locker(x.client(at(address)))
	for _, limit := range []time.Duration{500 * time.Millisecond, 3 * time.Second} {
		redistest.Eventually(t, patience, "the reason is told", func() bool { // in time, which a busy machine may not make
			_, err := l.Acquire(t.Context(), "k", holdfast.WithWait(limit))
			require.ErrorIs(t, err, holdfast.ErrUnavailable)
			return strings.Contains(err.Error(), "no connection to etcd at "+address)
		})
	}
}
