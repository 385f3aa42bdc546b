package memstore_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/holdfasttest"
	"github.com/holdfast-go/holdfast/internal/memstore"
)

// Package holdfasttest runs the suite on a table with tokens for each key. This is the table of package memory.
func TestStore(t *testing.T) {
	tables := map[*testing.T]*memstore.Table{}
	holdfasttest.TestStore(t, holdfasttest.Foundation{
		Virtual: true,
		New: func(t *testing.T, opts ...holdfast.Option) *holdfast.Locker {
			if tables[t] == nil {
				tables[t] = memstore.NewTable(memstore.Config{})
			}
			l, err := holdfast.NewWithStore(tables[t].NewStore(), opts...)
			require.NoError(t, err)
			return l
		},
		Forget: func(t *testing.T, key string) { tables[t].Lose(key) },
	})
}
