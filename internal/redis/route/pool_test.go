package route

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast/internal/redis/wire"
)

// steadyServer has a pool that has dialed once, and never does again.
type steadyServer struct{ Server }

func (steadyServer) Limit(next wire.Sender) wire.Sender { return next }
func (steadyServer) Hooks(next wire.Sender) wire.Sender { return next }
func (steadyServer) Addr() string                       { return "" }
func (steadyServer) Pool() wire.Sender                  { return steadyPool{} }

type steadyPool struct {
	wire.Sender
	Pool
}

func (steadyPool) Dials() uint32 { return 1 }

// interruptedGuard counts identifications, and calls meanwhile during the first.
type interruptedGuard struct {
	wire.Guard
	meanwhile       func()
	identifications int
}

func (g *interruptedGuard) Identify(context.Context, wire.Conn) error {
	g.identifications++
	if g.identifications == 1 {
		g.meanwhile()
	}
	return nil
}

func TestIdentificationOfThePoolDoesNotOutliveAReset(t *testing.T) {
	for name, row := range map[string]struct {
		meanwhile func(*node)
		want      int
	}{
		"no reset":                       {func(*node) {}, 1},
		"the Locker becomes active":      {func(n *node) { n.router.Reidentify() }, 2},
		"the checks stop":                {(*node).Reset, 2},
		"a connection finds a successor": {func(n *node) { (&guardConn{node: n, own: new(conn)}).DiscardOthers() }, 2},
		"the pool finds a successor":     {func(n *node) { (&guardConn{node: n}).DiscardOthers() }, 1},
	} {
		t.Run(name, func(t *testing.T) {
			n := New(&Adapter{Server: func(string) Server { return steadyServer{} }}, Owner{}).only
			guard := &interruptedGuard{meanwhile: func() { row.meanwhile(n) }}
			n.guard = guard
			for range 3 {
				require.NoError(t, n.pool.identifyIfChanged(t.Context()))
			}
			require.Equal(t, row.want, guard.identifications)
		})
	}
}
